//! `services.md`: a thread or a timer that changes the state saves it, within `run`.

use std::sync::Mutex;
use std::time::Duration;
use std::{mem, thread};

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::crossbeam_channel::bounded;
use raft_cluster::{Envelope, Service, Stop};

use crate::support::{Cluster, ONE, TWO, receive};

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

#[test]
fn the_next_process_repeats_nothing_if_the_timer_saves_too() {
    let cluster = Cluster::simulated(2);
    let (mailbox, _peer) = cluster.start(ONE);
    let disk = &Mutex::new(Vec::new());
    for id in 0..3 {
        mailbox.outbox.send(Envelope::to(TWO, "record").with_id(id)).unwrap();
        let unreported = &Mutex::new(disk.lock().unwrap().clone());
        let stop = Stop::new();
        let service =
            Service::new(&cluster.config, TWO, stop.clone()).options(|_| cluster.builder(TWO));
        let result = service.run(|service| {
            // Only the last call takes place.
            service.every(BOUND * 100, move || {
                let mut unreported = unreported.lock().unwrap();
                for id in mem::take(&mut *unreported) {
                    service.outbox.send(Envelope::to(ONE, "report").with_id(id))?;
                }
                disk.lock().unwrap().clone_from(&unreported);
                Ok(())
            });
            service.serve(|record| {
                unreported.lock().unwrap().push(record.msg_id);
                stop.request();
                Ok(())
            });
            let unreported = unreported.lock().unwrap();
            disk.lock().unwrap().clone_from(&unreported);
            Ok(())
        });
        result.unwrap();
        assert_eq!(receive(&mailbox).msg_id, id);
        assert!(mailbox.inbox.is_empty());
    }
}
