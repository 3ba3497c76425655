//! `calls.md`: reading the results of a caller that has clones.

use std::thread;

use harness::{BOUND, within_bound};
use raft_cluster::crossbeam_channel::unbounded;
use raft_cluster::{Service, Stop};

use crate::support::{Cluster, ONE, TWO, receive};

#[test]
fn a_thread_reads_the_results_to_their_end_although_a_timer_holds_a_clone_of_the_caller() {
    let cluster = Cluster::simulated(2);
    let (mailbox, store) = cluster.start(TWO);
    let service = Service::new(&cluster.config, ONE, Stop::new()).options(|_| cluster.builder(ONE));
    // By default, a stop would wait only 2 s for the first contact with the store.
    let service = service.stop_timeout(BOUND * 10);
    let (sender, answers) = unbounded();
    let running = thread::spawn(move || {
        service.run(|service| {
            let (caller, results) = service.asker.calls();
            let clone = caller.clone();
            // Only the last call takes place.
            service.every(BOUND * 100, move || {
                clone.start((), &[TWO], "timer", BOUND);
                Ok(())
            });
            caller.start((), &[TWO], "closure", BOUND);
            drop(caller);
            service.spawn(move || {
                for ((), answer) in results {
                    sender.send(answer?.msg)?;
                }
                Ok(())
            });
            Ok(())
        })
    });

    for _ in 0..2 {
        let question = receive(&mailbox);
        store.asker().answer(&question, question.msg.clone()).unwrap();
    }
    within_bound("the service ends", || running.join().unwrap().unwrap());
    assert_eq!(Vec::from_iter(answers), ["closure", "timer"]);
}
