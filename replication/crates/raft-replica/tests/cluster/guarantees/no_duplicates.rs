//! No duplicates.

use raft_replica::{Bytes, Entry, ProposeError, RequestId, StateMachine};
use serde::{Deserialize, Serialize};

use super::*;

/// "A command is applied exactly once, whatever happens to leaders and connections."
#[test]
fn a_command_is_applied_once_whenever_its_leader_fails() {
    for step in 0..20 {
        let mut cluster = simulated(step.into());
        let (leader, follower) = roles(&cluster);
        let ticket = cluster.propose(follower, vec![1]);
        cluster.run(Duration::from_micros(100) * step);
        if step % 2 == 0 {
            cluster.kill(leader);
        } else {
            isolate(&mut cluster, leader);
        }
        assert_eq!(cluster.wait(ticket), Some(1));

        cluster.repair();
        cluster.start(leader);
        assert_eq!(ALL.map(|pid| sum(&mut cluster, pid)), [Some(1); 3]);
    }
}

/// "If the process that proposed it dies, it is applied either once or not at all."
#[test]
fn the_command_of_a_dead_process_is_applied_once_or_not_at_all() {
    let outcome = |step| {
        let mut cluster = simulated(0);
        let (_, follower) = roles(&cluster);
        cluster.propose(follower, vec![1]);
        cluster.run(Duration::from_micros(100) * step);
        cluster.kill(follower);
        cluster.start(follower);
        cluster.run(2 * SECOND);
        sum(&mut cluster, follower).unwrap()
    };
    let mut outcomes: Vec<u64> = (0..10).map(outcome).collect();
    outcomes.dedup();
    assert_eq!(outcomes, [0, 1]);
}

/// "A client that asks again causes a second command, unless it repeats a request id."
#[test]
fn a_retry_is_a_second_command_unless_it_repeats_its_id() {
    let mut cluster = simulated(0);
    assert_eq!(ALL.map(|pid| add(&mut cluster, pid, 1)), [1, 2, 3].map(Some));
    let id = cluster.request_id();
    for pid in ALL {
        let ticket = cluster.propose_once(pid, id, vec![1]);
        assert_eq!(cluster.wait(ticket), Some(4));
    }
}

/// Responds with as many bytes as the command says.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Filler;

impl StateMachine for Filler {
    type Command = usize;
    type Response = Bytes;

    fn apply(&mut self, length: usize, _: &Entry) -> Bytes {
        vec![0; length].into()
    }
}

type Fillers = testing::Cluster<Filler>;

/// Returns the error of an attempt, or `None` if it gets a response.
fn attempt(cluster: &mut Fillers, id: RequestId, length: usize) -> Option<ProposeError<Bytes>> {
    let ticket = cluster.propose_once(ALL[0], id, length);
    match cluster.wait(ticket) {
        Some(_) => None,
        None => Some(cluster.error(ticket).expect("the attempt has ended")),
    }
}

/// Returns a single server that has applied one command, and the id of that command.
fn with_first_id(length: usize) -> (Fillers, RequestId) {
    let mut cluster = Fillers::new(1, 0, Filler::default);
    let first = cluster.request_id();
    assert!(attempt(&mut cluster, first, length).is_none());
    cluster.run(SECOND);
    (cluster, first)
}

/// "The cluster remembers the latest 262,144 ids [...]. It refuses an id that it has forgotten."
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn an_id_is_refused_once_262144_later_ones_have_displaced_it() {
    let (mut cluster, first) = with_first_id(0);
    for count in 1..262_144 {
        let id = cluster.request_id();
        let ticket = cluster.propose_once(ALL[0], id, 0);
        if count % 1_000 == 0 {
            cluster.wait(ticket).unwrap();
        }
    }
    assert!(attempt(&mut cluster, first, 0).is_none());

    let last = cluster.request_id();
    assert!(attempt(&mut cluster, last, 0).is_none());
    assert!(matches!(attempt(&mut cluster, first, 0), Some(ProposeError::Expired)));
}

/// "[It] keeps their responses for a day [...]."
#[test]
fn a_response_is_kept_for_a_day() {
    let (mut cluster, first) = with_first_id(0);
    let mut retry_after = |minutes: u32| {
        cluster.kill(ALL[0]);
        cluster.run(60 * minutes * SECOND);
        cluster.start(ALL[0]);
        attempt(&mut cluster, first, 0)
    };
    assert!(retry_after(24 * 60 - 1).is_none());
    assert!(matches!(retry_after(2), Some(ProposeError::AlreadyApplied)));
}

/// "[...] or until they exceed 32 MiB."
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_response_is_kept_until_all_of_them_exceed_32_mib() {
    let (mut cluster, first) = with_first_id(1 << 20);
    let mut retry_after = |length| {
        let id = cluster.request_id();
        assert!(attempt(&mut cluster, id, length).is_none());
        attempt(&mut cluster, first, 1 << 20)
    };
    assert!(retry_after(30 << 20).is_none());
    assert!(matches!(retry_after(2 << 20), Some(ProposeError::AlreadyApplied)));
}
