//! The answers to an operator's questions.

use bytes::Bytes;

use super::fixture::roles;
use super::*;
use crate::engine::{ConnectivityFault, InquiryResult, PeerFault, Question, TransportFault};
use crate::membership::Servers;
use crate::status::{CheckError, ClusterStatus, Condition, Plan, Role, Step};

impl Scenario {
    fn ask(&mut self, server: Pid, question: Question) -> InquiryResult {
        let inquiry = self.begin_inquiry(server, question);
        self.wait_for_answer(server, inquiry)
    }

    fn cluster_status(&mut self, server: Pid) -> ClusterStatus {
        self.ask(server, Question::Status).status
    }

    pub(super) fn ready(&mut self, server: Pid) -> Result<(), CheckError> {
        self.ask(server, Question::Ready).verdict
    }

    pub(super) fn can_stop(&mut self, server: Pid) -> Result<(), CheckError> {
        self.ask(server, Question::CanStop).verdict
    }

    fn plan(&mut self, target: Servers) -> Result<Plan, CallError> {
        let status = self.cluster_status(TWO);
        self.process(TWO).unwrap().parts.engine.plan(target, &status)
    }

    /// Returns the problem with which a server fails `ready`.
    #[track_caller]
    pub(super) fn unready(&mut self, server: Pid) -> Condition {
        match self.ready(server) {
            Err(CheckError::Problem(problem)) => problem,
            other => panic!("server {server} names no problem: {other:?}"),
        }
    }
}

#[test]
fn a_follower_describes_all_members_within_one_round_trip_and_writes_nothing() {
    let mut cluster = Scenario::new(3);
    let start = cluster.now();
    let committed = cluster.committed(ONE);
    let status = cluster.cluster_status(THREE);
    assert_eq!(cluster.ready(THREE), Ok(()));
    assert!(cluster.now() - start < millis(5));
    assert_eq!(cluster.raft(ONE).unwrap().log().last().index, committed);
    let roles = status.servers.iter().map(|server| server.report.as_ref().unwrap().role);
    assert!(roles.eq([Role::Leader, Role::Follower, Role::Follower]));
    assert!(status.servers.iter().all(|server| server.healthy && server.lag == Some(0)));
}

#[test]
fn the_failure_tolerance_falls_with_each_kill_before_the_transport_notices_it() {
    let mut cluster = Scenario::new(5);
    assert_eq!(cluster.cluster_status(TWO).failure_tolerance, Some(2));
    for (victim, tolerance) in [(FIVE, Some(1)), (FOUR, Some(0)), (THREE, None)] {
        cluster.kill(victim);
        assert_eq!(cluster.cluster_status(TWO).failure_tolerance, tolerance);
    }
}

#[test]
fn without_a_leader_the_status_has_the_survivors_and_the_last_contact_with_the_others() {
    let mut cluster = Scenario::new(5);
    cluster.kill_all(&[THREE, FOUR, FIVE]);
    cluster.run(seconds(10));
    let status = cluster.cluster_status(TWO);
    let [survivor, _, dead, ..] = &status.servers[..] else { panic!("{status:?}") };
    assert!(
        survivor.report.as_ref().unwrap().problem().is_some_and(|it| it.kind == Kind::NoQuorum)
    );
    assert_eq!(dead.report, None);
    assert_eq!(dead.lag, None);
    assert_eq!(dead.version, Some(0));
    assert_eq!(dead.since_last_contact.unwrap().as_secs(), 10);
    let problem = cluster.unready(TWO);
    assert_eq!(problem.servers, [THREE, FOUR, FIVE]);
    assert_eq!(cluster.can_stop(TWO), Err(CheckError::Problem(problem)));
}

#[test]
fn a_server_that_restarts_alone_knows_its_voters() {
    let mut cluster = Scenario::new(3);
    cluster.kill_all(&[ONE, TWO, THREE]);
    cluster.start(TWO);
    assert!(cluster.cluster_status(TWO).servers.iter().map(|server| server.voter).eq([true; 3]));
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn no_server_can_stop_right_after_another_one_has_failed() {
    let faults: [fn(&mut Scenario, Pid); 7] = [
        |cluster, pid| cluster.kill(pid),
        |cluster, pid| cluster.shutdown(pid),
        |cluster, pid| cluster.suspend(pid, FOREVER),
        |cluster, pid| cluster.isolate(pid),
        |cluster, pid| cluster.server(pid).disk_delay = FOREVER,
        |cluster, pid| cluster.server(pid).apply_delay = FOREVER,
        |cluster, pid| {
            cluster.server(pid).apply_delay = seconds(60);
            cluster.restart(&[pid]);
        },
    ];
    for (number, fault) in faults.iter().enumerate() {
        for (asked, victim) in [(ONE, THREE), (TWO, THREE), (TWO, ONE)] {
            let mut cluster = Scenario::new(3);
            assert_eq!(cluster.can_stop(asked), Ok(()));
            fault(&mut cluster, victim);
            assert!(cluster.can_stop(asked).is_err(), "fault {number} of server {victim}");
            // An unhealthy leader hands over meanwhile.
            cluster.run(seconds(8));
            assert_eq!(cluster.can_stop(asked), Err(CheckError::Unhealthy(vec![victim])));
        }
    }
}

#[test]
fn a_server_that_is_behind_can_stop_and_is_ready_only_after_it_has_caught_up() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).apply_delay = seconds(10);
    let applied = cluster.committed(ONE);
    cluster.write(ONE, 0..7);
    assert!(cluster.ready(THREE).is_err());
    assert_eq!(
        cluster.cluster_status(TWO).servers[2].lag,
        Some(cluster.committed(ONE).0 - applied.0)
    );
    assert_eq!(cluster.can_stop(THREE), Ok(()));
    cluster.server(THREE).apply_delay = millis(1);
    cluster.run(seconds(60));
    assert_eq!(cluster.ready(THREE), Ok(()));
    assert_eq!(cluster.can_stop(TWO), Ok(()));
}

#[test]
fn a_server_that_was_just_cut_off_is_not_ready_even_if_it_reaches_the_old_leader() {
    for server in [ONE, TWO] {
        let mut cluster = Scenario::new(5);
        assert_eq!(cluster.ready(server), Ok(()));
        cluster.separate(&[ONE, TWO], &[THREE, FOUR, FIVE]);
        assert!(cluster.ready(server).is_err());
    }
}

#[test]
fn responses_to_an_earlier_inquiry_are_no_evidence() {
    let mut cluster = Scenario::new(3);
    cluster.begin_inquiry(ONE, Question::Status);
    let responses = cluster.capture(THREE, ONE, millis(10));
    cluster.suspend(THREE, FOREVER);
    let inquiry = cluster.begin_inquiry(ONE, Question::Status);
    for bytes in responses {
        cluster.inject(THREE, ONE, bytes);
    }
    assert_eq!(cluster.wait_for_answer(ONE, inquiry).status.failure_tolerance, Some(0));
}

#[test]
fn responses_from_before_a_pause_of_the_process_are_no_evidence() {
    let mut cluster = Scenario::new(3);
    cluster.network.delay = millis(10);
    let inquiry = cluster.begin_inquiry(TWO, Question::Ready);
    cluster.run(millis(1));
    cluster.suspend(TWO, seconds(10));
    assert!(cluster.wait_for_answer(TWO, inquiry).verdict.is_err());
}

#[test]
fn distant_members_under_load_are_healthy_also_through_a_relay() {
    let mut cluster = Scenario::new(3);
    cluster.network.delay = millis(50);
    cluster.separate(&[TWO], &[THREE]);
    cluster.load(&[ONE], seconds(3));
    let inquiry = cluster.begin_inquiry(TWO, Question::CanStop);
    cluster.load(&[ONE], seconds(3));
    assert_eq!(cluster.wait_for_answer(TWO, inquiry).verdict, Ok(()));
}

#[test]
fn the_only_relay_can_neither_stop_nor_be_removed_until_the_link_is_repaired() {
    for relay in [ONE, TWO] {
        let mut cluster = Scenario::new(3);
        let others: Vec<Pid> = ALL.into_iter().filter(|pid| *pid != relay).collect();
        cluster.separate(&others[..1], &others[1..]);
        cluster.run(seconds(5));
        assert_eq!(cluster.can_stop(relay), Err(CheckError::OnlyRelay));
        assert_eq!(cluster.can_stop(THREE), Ok(()));
        assert_eq!(cluster.cluster_status(THREE).failure_tolerance, Some(0));
        let plan = cluster.plan(file(others.clone())).unwrap();
        assert_eq!(plan.waiting.unwrap().servers, [relay]);

        cluster.reconfigure(THREE, others.clone());
        cluster.run(seconds(10));
        assert_eq!(cluster.members(), ALL);
        cluster.write(THREE, [1]);
        cluster.repair();
        cluster.until(|it| it.process(relay).is_none());
        cluster.write(THREE, [2]);
        assert_eq!(cluster.members(), others);
    }
}

#[test]
fn a_permanent_learner_is_ready_and_counts_for_no_majority() {
    let mut cluster = Scenario::new(3);
    assert_eq!(cluster.try_change(THREE, &roles(&[ONE, TWO], &[THREE])), Ok(()));
    assert_eq!(cluster.ready(THREE), Ok(()));
    assert_eq!(cluster.can_stop(THREE), Ok(()));
    assert_eq!(cluster.can_stop(TWO), Err(CheckError::TooFewVoters));
    assert_eq!(cluster.cluster_status(THREE).failure_tolerance, Some(0));
}

fn waiting_for_server_3() -> Condition {
    let message = "the membership change needs server 3 to keep a majority";
    Condition::notice(Kind::MembershipChange, message).about([THREE])
}

#[test]
fn a_follower_knows_what_the_leader_waits_for_and_is_not_ready_before_its_removal() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    cluster.reconfigure(ONE, [ONE, THREE]);
    cluster.run(seconds(3));
    let leader = cluster.cluster_status(TWO).servers.remove(0).report.unwrap();
    assert!(leader.conditions.contains(&waiting_for_server_3()), "{leader:?}");
    assert_eq!(cluster.ready(TWO), Err(CheckError::OtherRole));
}

#[test]
fn a_dry_run_counts_a_listed_voter_that_has_no_vote_at_present() {
    let mut cluster = Scenario::new(3);
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
    cluster.run(seconds(1));
    let plan = cluster.plan(roles(&[ONE, TWO], &[THREE])).unwrap();
    assert_eq!(plan.dropped_voters, [THREE, FOUR]);
}

#[test]
fn a_dry_run_follows_the_health_of_the_members_and_changes_nothing() {
    use Step::{Add, Demote, Promote, Remove, SetUrl};
    let mut cluster = Scenario::new(3);
    let committed = cluster.committed(ONE);
    let replacement = || file([ONE, TWO, FOUR]);
    let steps = cluster.plan(replacement()).unwrap().steps;
    assert_eq!(steps, [Add(FOUR), Promote(FOUR), Remove(THREE)]);
    let mut moved = roles(&[ONE, THREE], &[TWO]);
    moved.get_mut(&TWO).unwrap().url = "far".into();
    assert_eq!(cluster.plan(moved).unwrap().steps, [SetUrl(TWO, "far".into()), Demote(TWO)]);
    cluster.kill(THREE);
    let steps = cluster.plan(replacement()).unwrap().steps;
    assert_eq!(steps, [Remove(THREE), Add(FOUR), Promote(FOUR)]);
    let waiting = Some(waiting_for_server_3());
    let blocked = Plan { steps: Vec::new(), waiting, dropped_voters: vec![TWO] };
    assert_eq!(cluster.plan(file([ONE, THREE])), Ok(blocked));
    assert_eq!(cluster.plan(file([FOUR])), Err(CallError::NoMemberStays));
    assert_eq!(cluster.committed(ONE), committed);
}

/// The draining server has applied everything, but the leader does not rely on it. The dry run is
/// asked of server 2.
#[test]
fn a_dry_run_waits_for_a_draining_server_as_the_leader_does() {
    for draining in [THREE, TWO] {
        let mut cluster = Scenario::new(3);
        cluster.announce_shutdown(draining);
        cluster.run(seconds(1));
        let plan = cluster.plan(file([ONE, draining])).unwrap();

        let call = cluster.reconfigure(ONE, [ONE, draining]);
        cluster.run(seconds(10));
        assert_eq!(cluster.result(call), None);
        assert_eq!(plan.steps, []);
        cluster.assert_status(ONE, &plan.waiting.unwrap().message);
    }
}

#[test]
fn both_ranges_of_protocol_versions_are_named_until_they_overlap() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    cluster.run(seconds(1));
    cluster.inject(THREE, ONE, Bytes::from_static(b"M\x02\x03\x02"));
    let leader = cluster.cluster_status(TWO).servers.remove(0).report.unwrap();
    let text = "server 3 speaks protocol versions 2 to 3 instead of 1 to 1";
    assert!(leader.conditions[0].message.starts_with(text), "{leader:?}");
    cluster.assert_status(ONE, text);
    cluster.start(THREE);
    cluster.run(seconds(1));
    assert_eq!(cluster.warnings(ONE), []);
}

#[test]
fn a_foreign_packet_is_dropped_without_a_warning() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    cluster.run(seconds(1));
    let warnings = cluster.warnings(ONE);
    cluster.inject(THREE, ONE, Bytes::from_static(b"P\x01\x01\x01"));
    assert_eq!(cluster.warnings(ONE), warnings);
}

#[test]
fn a_peer_that_speaks_versions_1_to_2_is_understood_in_version_1() {
    let mut cluster = Scenario::new(3);
    let heartbeat = cluster.capture(ONE, TWO, seconds(1)).pop_first().unwrap();
    cluster.kill_all(&[ONE, THREE]);
    cluster.run(seconds(3));
    for (version, leader) in [(2, None), (1, Some(ONE))] {
        cluster.inject(ONE, TWO, [&[b'M', 1, 2, version], &heartbeat[4..]].concat().into());
        cluster.run(millis(1));
        assert_eq!(cluster.status(TWO).unwrap().leader, leader);
        assert_eq!(cluster.warnings(TWO), []);
    }
}

#[test]
fn unauthenticated_connections_are_no_fault_while_no_peer_fails_the_handshake() {
    let mut cluster = Scenario::new(3);
    cluster.run(seconds(1));
    let engine = &mut cluster.server(ONE).process.as_mut().unwrap().parts.engine;
    for fault in [
        ConnectivityFault::UnlistedKey,
        ConnectivityFault::MissingKey,
        ConnectivityFault::OwnKeyRejected,
    ] {
        engine.handle_transport_fault(TransportFault::Rejected(fault));
    }
    cluster.run(seconds(1));
    assert_eq!(cluster.warnings(ONE), [(Kind::KeyRejected, vec![])]);
    cluster.assert_status(ONE, "this server's key is rejected");
}

#[test]
fn a_rejection_expires_and_a_failed_connection_stays_until_the_link_is_up() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    cluster.run(seconds(1));
    let engine = &mut cluster.server(ONE).process.as_mut().unwrap().parts.engine;
    engine.handle_transport_fault(TransportFault::Rejected(ConnectivityFault::UnlistedKey));
    for peer in [TWO, THREE] {
        engine.handle_transport_fault(TransportFault::ConnectionFailed(peer, PeerFault::Handshake));
    }
    let rejection = (Kind::KeyRejected, vec![]);
    let handshake = (Kind::KeyRejected, vec![THREE]);
    cluster.run(seconds(2));
    assert_eq!(cluster.warnings(ONE), [rejection, handshake.clone()]);
    cluster.run(seconds(2));
    assert_eq!(cluster.warnings(ONE), [handshake]);
    cluster.start(THREE);
    cluster.run(seconds(1));
    assert_eq!(cluster.warnings(ONE), []);
}

#[test]
fn a_wiped_majority_bootstraps_no_cluster_and_the_survivor_names_it() {
    let mut cluster = Scenario::new(3);
    let wiped = [ONE, TWO];
    for pid in wiped {
        cluster.wipe(pid);
    }
    cluster.restart(&wiped);
    cluster.assert_unavailable(ONE, 1);
    assert_eq!(cluster.warnings(THREE), wiped.map(|pid| (Kind::LostData, vec![pid])));
    assert_eq!(cluster.problem(THREE), Some((Kind::LostData, wiped.into())));
    assert_eq!(cluster.unready(ONE).kind, Kind::NoLeader);
    assert_eq!(cluster.cluster_status(ONE).servers.len(), 3);
}

#[test]
fn a_follower_stops_reporting_lost_data_when_the_server_has_rejoined() {
    let mut cluster = Scenario::new(3);
    cluster.wipe(THREE);
    cluster.start(THREE);
    cluster.run(seconds(5));
    assert_eq!(cluster.status(THREE).unwrap().role, Role::Follower);
    assert_eq!(cluster.warnings(TWO), []);
}
