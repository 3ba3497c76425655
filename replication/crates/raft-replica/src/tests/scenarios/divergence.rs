//! A server whose `apply` is not deterministic stops serving, but it never stops the cluster.

use bytes::Bytes;

use super::*;
use crate::machine::{Entry, Snapshot, State, StateMachine};
use crate::replica::ProposeError;

/// Long enough for all servers to send their checksums.
const DETECTION: Duration = Duration::from_secs(6);

/// Returns a cluster in which each faulty server responds wrongly to the command whose id equals
/// its pid.
fn with_faulty(servers: u32, faulty: &[Pid]) -> Scenario {
    let mut cluster = Scenario::new(servers);
    for &pid in faulty {
        let diverges_at = Some(pid.as_u32().into());
        cluster.deploy(pid, move || Recorder { diverges_at, ..Recorder::default() });
    }
    cluster
}

/// Returns the servers that the cluster marked as diverged.
fn marked(cluster: &Scenario) -> Vec<Pid> {
    cluster.running().filter(|pid| cluster.problem_kind(*pid) == Some(Kind::Diverged)).collect()
}

#[test]
fn a_server_that_a_quorum_contradicts_stops_serving_but_still_votes() {
    let mut cluster = with_faulty(3, &[THREE]);
    cluster.write(ONE, [2]);
    cluster.run(DETECTION);
    assert_eq!(marked(&cluster), []);

    cluster.write(ONE, [3]);
    cluster.run(DETECTION);
    assert_eq!(marked(&cluster), [THREE]);
    for server in [ONE, TWO] {
        assert_eq!(cluster.warnings(server), [(Kind::Diverged, vec![THREE])]);
    }
    cluster.assert_status(ONE, "server 3 has responded differently within the entries");
    assert_eq!(cluster.unready(THREE).kind, Kind::Diverged);
    assert_eq!(cluster.can_stop(THREE), Ok(()));
    let ticket = cluster.submit(THREE, 99);
    assert!(matches!(cluster.error(ticket), Some(ProposeError::Diverged)));
    assert_eq!(cluster.read(THREE, |_| ()), None);

    cluster.kill(ONE);
    cluster.write(TWO, [4]);
    cluster.assert_reads(TWO, 2..5);
}

#[test]
fn a_diverged_leader_hands_over_and_serves_again_after_it_has_rejoined() {
    let mut cluster = with_faulty(3, &[ONE]);
    cluster.elect(ONE);
    cluster.write(TWO, [1]);
    cluster.run(DETECTION);
    assert_eq!(cluster.problem_kind(ONE), Some(Kind::Diverged));
    assert_ne!(cluster.leader(), Some(ONE));

    cluster.wipe(ONE);
    cluster.deploy(ONE, Recorder::default);
    cluster.write(ONE, [2]);
    cluster.run(DETECTION);
    assert_eq!(marked(&cluster), []);
    assert_eq!(cluster.ready(ONE), Ok(()));
}

#[test]
fn a_diverged_server_does_not_replace_the_correct_ones() {
    let mut cluster = with_faulty(3, &[THREE]);
    cluster.write(ONE, [3]);
    cluster.run(DETECTION);
    cluster.reconfigure(ONE, [THREE]);
    cluster.run(seconds(10));
    assert_eq!(cluster.members(), ALL);
    let leader = cluster.leader().unwrap();
    cluster.assert_status(leader, "until the state machine has caught up on server 3");
}

/// A `HashMap` in a response can do this: another server is in the minority each time.
#[test]
fn a_quorum_of_the_voters_stays_unmarked() {
    let mut cluster = with_faulty(3, &[TWO, THREE]);
    cluster.write(ONE, [2]);
    // The next command is in another window of the checksums.
    cluster.run(2 * DETECTION);
    cluster.write(ONE, [3]);
    cluster.run(DETECTION);
    assert_eq!(marked(&cluster), [TWO]);
    assert_eq!(cluster.concerned(ONE, Kind::Diverged), [TWO, THREE]);
    assert_eq!(cluster.ready(THREE), Ok(()));
    let committed = cluster.committed(ONE);
    cluster.run(2 * DETECTION);
    assert_eq!(cluster.committed(ONE), committed, "the leader appends marks without effect");
}

/// A version whose responses are one byte longer.
#[derive(Default)]
struct NextVersion(Recorder);

impl StateMachine for NextVersion {
    type Command = Bytes;
    type Response = Bytes;
    const VERSION: u32 = 1;

    fn apply(&mut self, command: Bytes, entry: &Entry) -> Bytes {
        [&self.0.apply(command, entry)[..], &[0]].concat().into()
    }
}

impl State for NextVersion {
    fn snapshot(&self) -> Snapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, file: &mut dyn std::io::Read) -> std::io::Result<()> {
        self.0.restore(file)
    }
}

#[test]
fn different_responses_during_an_upgrade_are_only_a_warning() {
    let mut cluster = Scenario::new(3);
    cluster.deploy(THREE, NextVersion::default);
    cluster.write(ONE, [1]);
    cluster.run(DETECTION);
    assert_eq!(marked(&cluster), []);
    assert_eq!(cluster.concerned(THREE, Kind::Diverged), [ONE, TWO]);
    assert_eq!(cluster.ready(THREE), Ok(()));

    cluster.deploy(ONE, NextVersion::default);
    cluster.deploy(TWO, NextVersion::default);
    cluster.run(2 * DETECTION);
    assert_eq!(ALL.map(|pid| cluster.warnings(pid)), [[], [], []]);
}
