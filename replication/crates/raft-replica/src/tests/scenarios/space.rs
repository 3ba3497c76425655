//! Disks and logs that fill up together.

use std::io::{self, Read};
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::*;
use crate::RequestId;
use crate::engine::{InquiryResult, Question};
use crate::machine::{Entry, Snapshot, State, StateMachine};
use crate::replica::ProposeError;
use crate::status::CheckError;
use crate::testing::Ticket;

const DISK_BYTES: usize = 200_000;
const COMMAND_BYTES: usize = 500;

/// A state that grows and shrinks.
#[derive(Default)]
struct Heap {
    content: Content,
    /// This program can write a poisoned state.
    is_corrected: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Content {
    bytes: Bytes,
    is_poisoned: bool,
    expires: Option<SystemTime>,
}

#[derive(Serialize, Deserialize)]
enum Change {
    Grow(Bytes),
    /// Is as large as `Grow`, and changes nothing.
    Overwrite(Bytes),
    Truncate(usize),
    ClearAfter(Duration),
    /// Lets snapshots fail.
    Poison,
    Fix,
}

impl StateMachine for Heap {
    type Command = Change;
    type Response = ();

    fn apply(&mut self, change: Change, entry: &Entry) {
        let content = &mut self.content;
        match change {
            Change::Grow(more) => content.bytes = [&content.bytes[..], &more].concat().into(),
            Change::Overwrite(_) => {}
            Change::Truncate(length) => content.bytes.truncate(length),
            Change::ClearAfter(delay) => content.expires = Some(entry.time + delay),
            Change::Poison => content.is_poisoned = true,
            Change::Fix => content.is_poisoned = false,
        }
    }

    fn frees_space(change: &Change) -> bool {
        matches!(change, Change::Truncate(_) | Change::ClearAfter(_) | Change::Fix)
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.content.expires
    }

    fn on_deadline(&mut self, _: &Entry) {
        self.content = Content::default();
    }
}

impl State for Heap {
    fn snapshot(&self) -> Snapshot {
        if self.content.is_poisoned && !self.is_corrected {
            return Snapshot::new(|_| Err(io::Error::other("the state is poisoned")));
        }
        self.content.snapshot()
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.content.restore(file)
    }
}

type Heaps = Cluster<Heap>;

fn settings() -> Settings {
    let mut settings = Settings {
        snapshot_after_bytes: 32_000,
        trailing_bytes: 8_000,
        chunk_bytes: 1_000,
        reserve_bytes_per_member: 4_000,
        ..Settings::default()
    };
    settings.raft.max_append_bytes = 1_000;
    settings.raft.max_inflight_bytes = 2_000;
    settings
}

/// Returns a cluster that server 1 leads, in which these servers have small disks.
fn cluster_with_small_disks(servers: u32, small: &[Pid]) -> Heaps {
    let mut cluster = Cluster::with_settings(servers, 1, settings(), Heap::default);
    for &pid in small {
        cluster.disk(pid).limit_space(Some(DISK_BYTES));
    }
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(ONE));
    cluster
}

fn grow() -> Change {
    Change::Grow(vec![0; COMMAND_BYTES].into())
}

fn overwrite() -> Change {
    Change::Overwrite(vec![0; COMMAND_BYTES].into())
}

/// Waits for the end of a command. Returns `false` if it failed with `NoSpace`.
#[track_caller]
fn has_passed(cluster: &mut Heaps, ticket: Ticket) -> bool {
    let response = cluster.wait(ticket);
    let is_refused = matches!(cluster.error(ticket), Some(ProposeError::NoSpace));
    assert_ne!(response.is_some(), is_refused, "{cluster:#?}");
    !is_refused
}

#[track_caller]
fn passes(cluster: &mut Heaps, server: Pid, change: Change) -> bool {
    let ticket = cluster.propose(server, change);
    has_passed(cluster, ticket)
}

/// Grows the state until the cluster refuses that for good. Returns the size of the state.
#[track_caller]
fn fill(cluster: &mut Heaps, server: Pid) -> usize {
    for count in 0..1_000 {
        cluster.run(millis(20));
        if !passes(cluster, server, grow()) {
            cluster.run(seconds(3));
            if !passes(cluster, server, grow()) {
                return count * COMMAND_BYTES;
            }
        }
    }
    panic!("the cluster refuses nothing: {cluster:#?}");
}

#[track_caller]
fn assert_resumes(cluster: &mut Heaps) {
    cluster.run(seconds(3));
    for server in cluster.running().collect::<Vec<_>>() {
        assert!(passes(cluster, server, grow()), "{cluster:#?}");
    }
}

/// Restarts a server, and keeps the limit of its disk.
fn restart(cluster: &mut Heaps, server: Pid) {
    cluster.kill(server);
    cluster.try_start(server).unwrap();
}

fn size(cluster: &mut Heaps, server: Pid) -> usize {
    cluster.read(server, |heap| heap.content.bytes.len()).unwrap()
}

#[track_caller]
fn assert_check(cluster: &mut Heaps, server: Pid, question: Question) {
    let inquiry = cluster.begin_inquiry(server, question);
    let InquiryResult { verdict, .. } = cluster.wait_for_answer(server, inquiry);
    assert_eq!(verdict, Ok(()), "{cluster:#?}");
}

#[test]
fn a_deletion_passes_on_full_disks_and_normal_work_resumes() {
    for servers in [&ALL[..1], &ALL] {
        let mut cluster = cluster_with_small_disks(servers.len() as u32, servers);
        let last = servers[servers.len() - 1];
        let filled = fill(&mut cluster, last);
        assert!(filled > DISK_BYTES / 3, "only {filled} bytes fit");
        assert_eq!(size(&mut cluster, ONE), filled);
        assert_eq!(
            cluster.warnings(ONE),
            [(Kind::DiskAlmostFull, vec![]), (Kind::NoSpace, servers.into())]
        );
        assert_check(&mut cluster, last, Question::Ready);

        assert!(passes(&mut cluster, last, Change::Truncate(filled * 3 / 4)));
        assert_resumes(&mut cluster);
        assert!(cluster.raised(ONE, Kind::WriteFailed).is_empty());
    }
}

#[test]
fn a_retry_is_refused_on_full_disks_and_gets_its_response_afterwards() {
    let mut cluster = cluster_with_small_disks(3, &ALL);
    let id = cluster.request_id();
    let first = cluster.propose_once(ONE, id, grow());
    assert!(has_passed(&mut cluster, first));
    fill(&mut cluster, ONE);
    let retry = cluster.propose_once(TWO, id, grow());
    assert!(!has_passed(&mut cluster, retry));

    let new_id = RequestId::at(cluster.time(TWO).to_system_time());
    let deletion = cluster.propose_once(TWO, new_id, Change::Truncate(0));
    assert!(has_passed(&mut cluster, deletion));
    cluster.run(seconds(3));
    let retry = cluster.propose_once(TWO, id, grow());
    assert!(has_passed(&mut cluster, retry));
    assert_eq!(size(&mut cluster, TWO), 0);
}

#[test]
fn the_status_warns_before_a_server_reaches_its_reserve() {
    let mut cluster = cluster_with_small_disks(3, &ALL);
    while cluster.warnings(TWO).is_empty() {
        assert!(passes(&mut cluster, TWO, grow()));
        cluster.run(millis(20));
    }
    assert_eq!(cluster.warnings(TWO), [(Kind::DiskLow, vec![])]);
    assert!(fill(&mut cluster, TWO) > 16_000);
    assert!(passes(&mut cluster, TWO, Change::Truncate(0)));
    assert_resumes(&mut cluster);
    assert_eq!(cluster.warnings(TWO), []);
}

#[test]
fn a_state_that_does_not_grow_is_never_refused_on_low_disks() {
    let mut cluster = cluster_with_small_disks(3, &ALL);
    let filled = fill(&mut cluster, ONE);
    assert!(passes(&mut cluster, ONE, Change::Truncate(filled * 3 / 4)));
    assert_resumes(&mut cluster);
    for _ in 0..400 {
        assert!(passes(&mut cluster, TWO, overwrite()), "{cluster:#?}");
        cluster.run(millis(50));
    }
}

/// The queued commands are several times as large as the disks.
#[test]
fn queued_commands_fail_and_the_deletions_among_them_pass() {
    let mut cluster = cluster_with_small_disks(3, &ALL);
    let mut growing = Vec::new();
    let mut freeing = Vec::new();
    for round in 0..400 {
        for server in ALL {
            growing.push(cluster.propose(server, grow()));
            if round % 50 == 49 {
                freeing.push(cluster.propose(server, Change::Truncate(usize::MAX)));
            }
        }
    }
    assert!(freeing.into_iter().all(|ticket| has_passed(&mut cluster, ticket)));
    let passed = growing.into_iter().filter(|ticket| has_passed(&mut cluster, *ticket)).count();
    assert_eq!(size(&mut cluster, ONE), passed * COMMAND_BYTES);
    assert!(passes(&mut cluster, TWO, Change::Truncate(0)));
    assert_resumes(&mut cluster);
}

#[test]
fn restarted_servers_refuse_commands_from_the_start_and_can_delete() {
    let mut cluster = cluster_with_small_disks(3, &[ONE, TWO]);
    let filled = fill(&mut cluster, THREE);
    for servers in [&[THREE][..], &ALL] {
        for &server in servers {
            restart(&mut cluster, server);
        }
        assert!(!passes(&mut cluster, THREE, grow()));
        assert_eq!(size(&mut cluster, THREE), filled);
    }
    assert!(passes(&mut cluster, THREE, Change::Truncate(0)));
    assert_resumes(&mut cluster);
}

#[test]
fn a_deadline_frees_space() {
    let mut cluster = cluster_with_small_disks(3, &ALL);
    fill(&mut cluster, ONE);
    assert!(passes(&mut cluster, TWO, Change::ClearAfter(seconds(10))));
    cluster.run(seconds(10));
    assert_resumes(&mut cluster);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn one_almost_full_voter_of_three_causes_refusals_only_while_another_one_is_down() {
    for almost_full in [ONE, THREE] {
        let mut cluster = cluster_with_small_disks(3, &[almost_full]);
        while !cluster.status(almost_full).unwrap().has(Kind::DiskAlmostFull) {
            assert!(passes(&mut cluster, TWO, grow()));
            cluster.run(millis(20));
        }
        cluster.run(seconds(1));
        assert_ne!(cluster.leader(), Some(almost_full));
        assert!(passes(&mut cluster, almost_full, grow()));

        cluster.kill(TWO);
        cluster.run(seconds(2));
        assert!(!passes(&mut cluster, ONE, grow()));
        assert!(!passes(&mut cluster, THREE, grow()));
        assert!(passes(&mut cluster, THREE, Change::Truncate(usize::MAX)));

        cluster.start(TWO);
        assert_resumes(&mut cluster);
        for _ in 0..DISK_BYTES / COMMAND_BYTES {
            assert!(passes(&mut cluster, TWO, grow()));
        }
    }
}

#[test]
fn a_voter_with_space_counts_although_only_a_relay_reaches_it() {
    let mut cluster = cluster_with_small_disks(3, &[THREE]);
    cluster.cut(ONE, TWO);
    cluster.cut(TWO, ONE);
    cluster.disk(THREE).limit_space(Some(cluster.disk(THREE).used_space()));
    assert_resumes(&mut cluster);
}

/// The transfer takes longer than the pause between two early snapshots.
#[test]
fn larger_servers_join_a_full_cluster_while_deletions_continue() {
    let mut cluster = cluster_with_small_disks(1, &[ONE]);
    fill(&mut cluster, ONE);
    cluster.network.rate = Some(15_000);
    for server in [TWO, THREE] {
        cluster.install(server, file(ALL)).is_join_only = true;
        cluster.start(server);
    }
    let change = cluster.reconfigure(ONE, ALL);
    while cluster.result(change).is_none() {
        cluster.propose(ONE, Change::Truncate(usize::MAX));
        cluster.run(millis(300));
    }
    assert_eq!(cluster.result(change), Some(Ok(())), "{cluster:#?}");
    assert_resumes(&mut cluster);
}

fn cluster_with_full_logs() -> Heaps {
    let mut cluster = cluster_with_small_disks(3, &[]);
    assert!(passes(&mut cluster, ONE, Change::Poison));
    fill(&mut cluster, TWO);
    assert!(cluster.status(ONE).unwrap().has(Kind::LogFull), "{cluster:#?}");
    cluster
}

#[test]
fn a_repairing_command_passes_when_all_logs_are_full() {
    let mut cluster = cluster_with_full_logs();
    let term = cluster.raft(ONE).unwrap().term();
    cluster.run(seconds(30));
    assert_eq!(cluster.raft(ONE).unwrap().term(), term, "the leadership circles");
    for server in ALL {
        restart(&mut cluster, server);
    }
    assert!(passes(&mut cluster, THREE, Change::Fix));
    assert_resumes(&mut cluster);
}

#[test]
fn a_rolling_upgrade_works_even_after_useless_deletions_have_taken_the_reserve() {
    let mut cluster = cluster_with_full_logs();
    for _ in 0..1_000 {
        cluster.propose(TWO, Change::Truncate(usize::MAX));
    }
    cluster.run(seconds(5));
    assert!(cluster.status(TWO).unwrap().pending > 0, "the log has no limit");
    for server in [TWO, ONE, THREE] {
        assert_check(&mut cluster, server, Question::CanStop);
        cluster.deploy(server, || Heap { is_corrected: true, ..Heap::default() });
        cluster.run(seconds(3));
        assert_check(&mut cluster, server, Question::Ready);
    }
    assert_resumes(&mut cluster);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_leader_without_reserve_hands_over_to_an_almost_full_voter_that_has_one() {
    // Only the snapshots of the first server fail.
    let mut is_corrected = false;
    let heap = move || {
        let heap = Heap { is_corrected, ..Heap::default() };
        is_corrected = true;
        heap
    };
    let mut cluster = Cluster::with_settings(3, 1, settings(), heap);
    cluster.run(seconds(1));
    for change in [Change::Poison, Change::Grow(vec![0; 60_000].into())] {
        let ticket = cluster.propose(ONE, change);
        assert!(cluster.wait(ticket).is_some());
    }
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(ONE));

    // These deletions free nothing, and use up the reserve of the leader's log.
    for _ in 0..1_000 {
        // The others stay short, though their snapshots fit.
        for pid in [TWO, THREE] {
            let disk = cluster.disk(pid);
            disk.limit_space(Some(disk.used_space() + 70_000));
        }
        let ticket = cluster.propose(TWO, Change::Truncate(usize::MAX));
        assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
        cluster.run(millis(50));
    }
    assert_ne!(cluster.leader(), Some(ONE));
}

#[test]
fn a_follower_without_reserve_names_its_own_log_as_the_problem() {
    let corrected = || Heap { is_corrected: true, ..Heap::default() };
    let mut cluster = Cluster::with_settings(3, 1, settings(), corrected);
    cluster.run(seconds(1));
    cluster.deploy(THREE, Heap::default);
    assert!(passes(&mut cluster, ONE, Change::Poison));
    for _ in 0..300 {
        assert!(passes(&mut cluster, ONE, overwrite()));
    }
    cluster.run(seconds(3));
    assert!(cluster.committed(THREE) < cluster.committed(ONE), "the log has no limit");
    assert_eq!(cluster.problem_kind(THREE), Some(Kind::LogFull));

    cluster.deploy(THREE, corrected);
    assert_resumes(&mut cluster);
    assert_eq!(cluster.problem(THREE), None);
}

/// Returns a cluster in which only server 3 is down to its reserve.
fn cluster_with_one_full_disk() -> Heaps {
    let mut cluster = cluster_with_small_disks(3, &[THREE]);
    while !cluster.status(THREE).unwrap().has(Kind::DiskAlmostFull) {
        assert!(passes(&mut cluster, TWO, grow()));
        cluster.run(millis(20));
    }
    cluster
}

#[test]
fn beside_a_voter_with_a_full_disk_no_other_one_can_stop_or_be_removed() {
    let mut cluster = cluster_with_one_full_disk();
    let inquiry = cluster.begin_inquiry(TWO, Question::CanStop);
    let InquiryResult { verdict, status } = cluster.wait_for_answer(TWO, inquiry);
    assert_eq!(verdict, Err(CheckError::LowOnSpace(vec![THREE])));
    assert_eq!(status.failure_tolerance, Some(0));
    assert_check(&mut cluster, THREE, Question::CanStop);

    cluster.reconfigure(ONE, [ONE, THREE]);
    cluster.run(seconds(5));
    assert_eq!(cluster.members(), ALL);
    assert_eq!(cluster.concerned(ONE, Kind::MembershipChange), [THREE]);
    assert!(passes(&mut cluster, TWO, Change::Truncate(0)));
    assert!(cluster.run_until(seconds(10), |it| it.members() == [ONE, THREE]), "{cluster:#?}");
}

/// `NoSpace` is final for a client, so it would not try the servers that accept its command.
#[test]
fn an_almost_full_server_that_is_cut_off_lets_commands_wait() {
    let mut cluster = cluster_with_one_full_disk();
    for other in [ONE, TWO] {
        cluster.cut(other, THREE);
        cluster.cut(THREE, other);
    }
    cluster.run(seconds(5));
    let ticket = cluster.propose(THREE, grow());
    cluster.run(seconds(5));
    assert!(cluster.error(ticket).is_none(), "{cluster:#?}");
    assert_eq!(cluster.warnings(THREE), [(Kind::DiskAlmostFull, vec![])]);

    cluster.repair();
    assert!(has_passed(&mut cluster, ticket));
}

#[test]
fn slow_snapshots_make_the_cluster_busy_until_they_end() {
    let mut cluster = cluster_with_small_disks(3, &[]);
    for server in ALL {
        cluster.server(server).snapshot_delay = seconds(20);
    }
    let error = (0..400).find_map(|_| {
        let ticket = cluster.propose(TWO, overwrite());
        cluster.wait(ticket);
        cluster.error(ticket)
    });
    assert!(matches!(error, Some(ProposeError::Busy)), "{error:?}");
    assert_eq!(cluster.warnings(TWO), [(Kind::LogFull, vec![])]);
    assert!(passes(&mut cluster, TWO, Change::Truncate(0)));

    cluster.run(seconds(15));
    assert_resumes(&mut cluster);
}
