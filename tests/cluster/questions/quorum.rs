//! Runs the function `ask_quorum` from the documentation of `Asker::calls`.

use std::thread;
use std::time::Duration;

use raft_cluster::{Asker, Envelope, Pid};

use crate::support::{Cluster, ONE, THREE, TWO, receive};

include!("../../../src/server/asker/quorum.rs");

const REPLICAS: [Pid; 3] = [TWO, THREE, Pid::new(4)];

#[test]
fn a_majority_suffices_and_a_slow_replica_still_gets_every_question() {
    // More than may be in flight to one peer.
    const WRITES: usize = 300;
    let [(_one, client), two, three, (slow, slow_server)] = Cluster::simulated(4).start_all();
    thread::scope(|scope| {
        for (mailbox, server) in [&two, &three] {
            scope.spawn(|| {
                for _ in 0..WRITES {
                    server.asker().answer(&receive(mailbox), "stored").unwrap();
                }
            });
        }
        for _ in 0..WRITES {
            assert_eq!(ask_quorum(&client.asker(), &REPLICAS, "write").unwrap().len(), 2);
        }
    });
    for _ in 0..WRITES {
        slow_server.asker().answer(&receive(&slow), "stored").unwrap();
    }
}

#[test]
fn two_refusals_end_the_wait_while_the_third_call_is_open() {
    let [(_one, client), two, three, (silent, silent_server)] = Cluster::simulated(4).start_all();
    thread::scope(|scope| {
        for (mailbox, server) in [&two, &three] {
            scope.spawn(|| server.asker().refuse(&receive(mailbox), "no space").unwrap());
        }
        assert_eq!(ask_quorum(&client.asker(), &REPLICAS, "write"), None);
    });
    assert!(silent_server.asker().is_awaited(&receive(&silent)));
}

#[test]
fn an_asker_that_fails_fast_does_not_wait_for_a_majority_that_has_stopped() {
    let cluster = Cluster::simulated(4);
    let (_one, client) = cluster.start(ONE);
    let [two, three, (silent, silent_server)] = REPLICAS.map(|pid| cluster.start(pid));
    for (_, server) in [&two, &three] {
        server.drain(harness::BOUND);
    }
    assert_eq!(ask_quorum(&client.asker().fail_fast(), &REPLICAS, "write"), None);
    assert!(silent_server.asker().is_awaited(&receive(&silent)));
}
