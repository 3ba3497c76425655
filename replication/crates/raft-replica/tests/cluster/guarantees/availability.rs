//! Availability.

use std::thread;

use harness::wait_until;
use raft_replica::{Entry, StateMachine};
use serde::{Deserialize, Serialize};

use super::*;
use crate::support::{Cluster, wait_for_status, wait_for_stop, wait_until_ready};

/// "The cluster works as long as a majority of the voters is running and connected."
#[test]
fn any_majority_works_and_a_minority_waits_for_it() {
    for [first, second, last] in [[0, 1, 2], [1, 2, 0], [2, 0, 1]].map(|it| it.map(|i| ALL[i])) {
        let mut cluster = simulated(0);
        cluster.kill(first);
        assert_eq!(add(&mut cluster, last, 1), Some(1));

        cluster.kill(second);
        let ticket = cluster.propose(last, vec![1]);
        assert_eq!(cluster.wait(ticket), None);
        cluster.start(first);
        assert_eq!(cluster.wait(ticket), Some(2));
    }
}

/// Returns the times from a fault of the leader to the next response for 100 seeds, the shortest
/// first.
fn failovers(fault: fn(&mut Simulated, Pid)) -> Vec<Duration> {
    let measure = |seed| {
        let mut cluster = simulated(seed);
        let (leader, follower) = roles(&cluster);
        let begun = cluster.now();
        fault(&mut cluster, leader);
        assert_eq!(add(&mut cluster, follower, 1), Some(1));
        cluster.now() - begun
    };
    let mut times: Vec<_> = (0..100).map(measure).collect();
    times.sort();
    times
}

/// "With the default timeouts, it usually replaces a killed leader within a second, and a silent
/// one within two."
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_killed_leader_is_replaced_within_a_second_and_a_silent_one_within_two() {
    assert!(failovers(Simulated::kill)[98] < SECOND);
    assert!(failovers(isolate)[98] < 2 * SECOND);
}

/// Counts its commands, and takes longer for each on some servers than on others.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Import {
    applied: u64,
    #[serde(skip)]
    cost: Duration,
}

impl StateMachine for Import {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, (): (), _: &Entry) -> u64 {
        thread::sleep(self.cost);
        self.applied += 1;
        self.applied
    }
}

/// "If one voter applies commands faster than the others, the leader slows commands down to the
/// pace of a majority."
///
/// Without that, the followers would end over 600 commands behind. A lag of 2 s is 50 commands.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_fast_leader_does_not_leave_the_majority_behind() {
    const COMMANDS: u64 = 1_000;
    let cluster = Cluster::new(3);
    let start = |pid, priority, milliseconds| {
        let machine = Import { applied: 0, cost: Duration::from_millis(milliseconds) };
        cluster.builder(pid).leader_priority(priority).start(machine).unwrap()
    };
    let fast = start(1, 1, 5);
    let slow = [start(2, 0, 40), start(3, 0, 40)];
    wait_for_status(&fast, |status| status.leader == Some(ALL[0]));

    for _ in 0..COMMANDS {
        fast.propose(&()).unwrap();
    }
    let applied = slow.each_ref().map(|server| server.read_local(|it| it.applied).unwrap());
    assert!(applied.iter().any(|count| count + 250 > COMMANDS), "{applied:?}");
}

/// "A panic in `apply` stops all of them until you recover the cluster."
#[test]
fn a_panic_in_apply_stops_all_servers_and_again_after_a_restart() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    for server in &servers {
        wait_until_ready(server);
    }
    // `Sum` panics at an empty command.
    assert!(servers[0].propose(&Vec::new()).is_err());
    wait_for_stop(&servers[0], "panicked");
    drop(servers);

    // A follower may not learn of the commit before its leader stops. It then waits for a majority,
    // until a supervisor has restarted the others.
    let mut servers = cluster.start_all();
    let mut have_panicked = [false; 3];
    wait_until(|| {
        for (position, server) in servers.iter_mut().enumerate() {
            if !server.is_live() {
                let failure = server.shutdown().failure.unwrap();
                assert!(failure.contains("panicked"), "{failure}");
                have_panicked[position] = true;
                *server = cluster.start(position as u32 + 1).unwrap();
            }
        }
        have_panicked == [true; 3]
    });
}
