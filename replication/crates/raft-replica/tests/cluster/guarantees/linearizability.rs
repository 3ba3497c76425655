//! Linearizability.

use raft_replica::{Entry, ProposeError, StateMachine};
use serde::{Deserialize, Serialize};

use super::*;

/// "Commands and reads see every command that was answered before they began, on whichever server
/// they run."
#[test]
fn each_server_sees_a_command_as_soon_as_it_is_answered() {
    let mut cluster = simulated(0);
    let mut expected = 0;
    for writer in ALL {
        for reader in ALL {
            expected += 1;
            assert_eq!(add(&mut cluster, writer, 1), Some(expected));
            assert_eq!(sum(&mut cluster, reader), Some(expected));
        }
    }
}

/// The same statement, for a leader that does not know yet that it was replaced.
#[test]
fn a_leader_that_is_cut_off_gives_no_stale_answer() {
    let mut cluster = simulated(0);
    let (leader, follower) = roles(&cluster);
    isolate(&mut cluster, leader);
    assert_eq!(add(&mut cluster, follower, 1), Some(1));
    assert_eq!(cluster.read_local(leader, |sum| sum.0), Some(0));
    assert_eq!(sum(&mut cluster, leader), None);
    cluster.repair();
    assert_eq!(sum(&mut cluster, leader), Some(1));
}

/// A state that differs between servers, and shows that only if a command asks for it.
#[derive(Clone, Serialize, Deserialize)]
struct Secretive(u8);

impl StateMachine for Secretive {
    type Command = bool;
    type Response = Option<u8>;

    fn apply(&mut self, reveals: bool, _: &Entry) -> Option<u8> {
        reveals.then_some(self.0)
    }
}

/// "The servers do notice when one copy diverges from a majority, but only once its responses
/// differ, and only after some seconds."
#[test]
fn a_diverged_server_is_noticed_some_seconds_after_its_responses_differ() {
    let mut cluster = testing::Cluster::new(3, 0, || Secretive(0));
    let odd = ALL[2];
    cluster.deploy(odd, || Secretive(1));
    let mut error_after = |reveals| {
        let first = cluster.propose(odd, reveals);
        assert!(cluster.wait(first).is_some(), "the server answers at first");
        cluster.run(15 * SECOND);
        let second = cluster.propose(odd, false);
        cluster.wait(second);
        cluster.error(second)
    };
    assert!(error_after(false).is_none());
    assert!(matches!(error_after(true), Some(ProposeError::Diverged)));
}
