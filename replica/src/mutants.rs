//! Each rule is needed: without it, a scenario fails. This is the table of the rules and their scenarios.

use std::panic::catch_unwind;

use crate::consensus::tests::{elections, membership, reads, replication};
use crate::engine::changes::tests as steps;
use crate::engine::routes::tests as routes;
use crate::rules::{ALL, Rule};
use crate::sessions::tests as sessions;
use crate::storage::tests::{crashes, damage, disk_errors, snapshots as files};
use crate::testing::tests::{
    changes, coincidences, commands, comparison, disks, load, partitions, scenarios, snapshots,
};

/// Returns a scenario that fails without a rule.
#[rustfmt::skip]
fn scenario(rule: Rule) -> fn() {
    match rule {
        Rule::CompareTermsOfLastEntries => elections::a_short_new_log_beats_a_long_old_one,
        Rule::VoteOnce => elections::two_candidates_do_not_get_the_same_vote,
        Rule::VoteIsDurable => elections::a_vote_outlives_a_crash,
        Rule::CandidateVotesFirst => elections::a_leader_that_forgets_its_term_does_not_lead_it_again,
        Rule::CountGrantsOnly => elections::two_candidates_do_not_get_the_same_vote,
        Rule::AskBeforeElection => elections::a_server_that_returns_does_not_unseat_the_leader,
        Rule::PromiseOnlyWritableVotes => disks::a_hanging_disk_does_not_prevent_an_election,
        Rule::ProtectLeader => elections::a_server_that_misses_the_leader_does_not_unseat_it,
        Rule::CheckQuorum => elections::a_leader_without_a_majority_resigns,
        Rule::CheckDisk => elections::a_leader_whose_disk_hangs_resigns,
        Rule::AnswerFormerLeaders => elections::a_server_with_a_late_term_ends_that_of_the_leader,

        Rule::LeaderWritesFirst => replication::a_leader_counts_its_own_entries_only_after_its_write,
        Rule::AcknowledgeDurableEntries => replication::a_follower_acknowledges_only_what_it_has_written,
        Rule::ForgetReplacedEntries => replication::an_entry_that_is_replaced_during_its_write_is_not_acknowledged,
        Rule::CommitOwnTerm => replication::entries_of_earlier_terms_are_not_counted,
        Rule::CheckPreviousEntry => replication::a_follower_replaces_what_differs_from_the_leader,
        Rule::KeepKnownEntries => replication::a_late_message_removes_no_entries,
        Rule::CommitComparedEntries => replication::a_follower_commits_only_what_it_has_compared,
        Rule::BoundLog => snapshots::the_log_is_bounded_without_a_majority,

        Rule::ConfirmReadsByLaterRound => reads::a_former_leader_answers_no_reads,
        Rule::ReadsSeeFirstEntry => reads::a_new_leader_sees_what_was_committed_before,
        Rule::NewReadNumbers => reads::the_answer_to_an_earlier_process_does_not_count,

        Rule::ChangeAfterFirstCommit => membership::different_majorities_do_not_commit_two_changes,
        Rule::ChangeOneByOne => membership::a_change_waits_for_the_one_before,
        Rule::ChangeOneVoter => membership::a_change_replaces_no_voter_in_one_step,
        Rule::LearnFirst => steps::a_new_server_learns_before_it_votes,
        Rule::LearnerBreaksDeadlock => coincidences::a_replaced_promotion_does_not_prevent_an_election,
        Rule::KeepMajority => steps::no_step_leaves_a_cluster_without_an_answering_majority,
        Rule::RemoveUnreachableFirst => steps::a_dead_server_is_removed_before_its_successor_is_added,
        Rule::RemoveLeaderLast => steps::the_leader_is_removed_last,
        Rule::AddAgain => changes::a_removed_server_returns_with_its_disk,

        Rule::FoundTogether => changes::a_cluster_begins_when_all_listed_servers_run,
        Rule::FoundOnce => membership::a_founder_that_forgets_its_cluster_has_told_nobody,
        Rule::FoundSilently => changes::a_cluster_begins_although_its_founder_fails_during_a_slow_write,
        Rule::CheckDisks => membership::the_vote_of_an_empty_disk_does_not_count,
        Rule::RefuseOtherDisks => scenarios::a_wiped_server_is_refused_and_replaced_by_one_with_a_new_pid,
        Rule::NoVoteAfterLoss => scenarios::a_server_that_lost_entries_does_not_vote_them_away,

        Rule::SkipRepeatedCommands | Rule::SkipEarlyCommands => sessions::commands_are_applied_once_and_in_order,
        Rule::SkipFormerProcesses => sessions::a_later_process_replaces_an_earlier_one,
        Rule::CountStarts => commands::commands_of_a_restarted_server_are_applied,
        Rule::RestoreSessions => snapshots::a_response_arrives_with_a_snapshot,
        Rule::ResendCommands => commands::a_lost_command_is_sent_again,

        Rule::ForwardPackets => partitions::three_servers_survive_each_combination_of_broken_connections,
        Rule::NeverReturn => routes::packets_do_not_return,
        Rule::ForwardOnce => partitions::a_dead_server_causes_few_messages,

        Rule::SyncBatches | Rule::SyncNames | Rule::RepeatVote => crashes::a_crash_at_any_operation_loses_nothing,
        Rule::StopAfterFailure | Rule::WriteEndAgain => disk_errors::after_a_failed_sync_nothing_is_written,
        Rule::ReportDamage => damage::damage_at_any_byte_is_reported,
        Rule::NoticeLostBatches => damage::a_log_that_ends_too_early_is_reported,
        Rule::InstallByRename => files::a_transfer_continues_after_a_restart,
        Rule::RestoreBeforeNext => snapshots::a_snapshot_is_restored_before_the_next_one_arrives,
        Rule::OfferLatestSnapshot => snapshots::a_late_snapshot_does_not_hide_a_newer_one,
        Rule::SnapshotsMakeRoom => snapshots::a_snapshot_makes_room_on_a_full_disk,
        Rule::KeepLogForFollowers => load::a_large_state_is_sent_once_and_disturbs_nobody,
        Rule::HandOverFullLog => load::a_leader_whose_state_machine_hangs_hands_over,
        Rule::ReplaceDamagedSnapshot => disks::a_leader_replaces_its_damaged_snapshot,

        Rule::CompareResponses => comparison::an_odd_server_is_named_after_a_single_command,
    }
}

#[test]
fn each_rule_is_needed() {
    let is_caught = |rule: &Rule| rule.without(|| catch_unwind(scenario(*rule)).is_err());
    let useless: Vec<&Rule> = ALL.iter().filter(|rule| !is_caught(rule)).collect();
    assert!(useless.is_empty(), "no scenario needs these rules: {useless:?}");
}
