//! `services.md`: a thread that owns the state saves it at its end, within `run`.

use std::thread;
use std::time::Duration;

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::crossbeam_channel::bounded;
use raft_cluster::{Envelope, Service, Stop};

use crate::support::{Cluster, ONE, TWO};

const LINGER: Duration = Duration::from_millis(100);

#[test]
fn senders_wait_for_the_save_of_a_thread_although_it_outlasts_their_linger_time() {
    let cluster = Cluster::simulated(2);
    let (mailbox, sender) = cluster.builder(ONE).linger(LINGER).window(1_000).start().unwrap();
    let stop = Stop::new();
    let service =
        Service::new(&cluster.config, TWO, stop.clone()).options(|_| cluster.builder(TWO));
    let (disk, saves) = bounded(0);
    let running = thread::spawn(move || {
        service.run(|service| {
            let (queue, records) = bounded::<Envelope>(100);
            service.spawn(move || Ok(disk.send(records.iter().count())?));
            service.serve(|record| Ok(queue.send(record)?));
            Ok(())
        })
    });
    let send = || mailbox.outbox.send(Envelope::to(TWO, vec![0; 1_000])).unwrap();
    let stats = || sender.stats_of(TWO).unwrap();
    send();
    sender.flush(TWO, BOUND).unwrap();

    stop.request();
    wait_until(|| stats().draining);
    for _ in 0..10 {
        send();
    }
    wait_until(|| stats().blocked > LINGER * 10);
    assert_eq!(stats().returned.total(), 0);

    assert_eq!(saves.recv_timeout(BOUND), Ok(1));
    within_bound("the service ends", || running.join().unwrap().unwrap());
    // The same wait after `run` loses messages.
    wait_until(|| stats().returned.total() > 0);
}
