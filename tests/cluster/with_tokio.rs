//! `AsyncReceiver` of the example `with_tokio`. `examples.rs` runs that example as a program.

#[expect(dead_code, reason = "these tests do not run the example's `main`")]
#[path = "../../examples/with_tokio.rs"]
mod example;

use std::thread;

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::crossbeam_channel::bounded;
use raft_cluster::{Envelope, Service, Stop};
use tokio::{runtime, task, time};

use self::example::AsyncReceiver;
use crate::support::{Cluster, ONE, TWO};

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { time::timeout(BOUND, future).await.unwrap() })
}

#[test]
fn a_service_that_stops_early_reports_each_message_that_its_async_code_has_not_read() {
    let cluster = Cluster::new(2);
    let (mailbox, _sender) = cluster.start(TWO);
    for id in 0..50 {
        mailbox.outbox.send(Envelope::to(ONE, "task").with_id(id)).unwrap();
    }
    let service = Service::new(&cluster.config, ONE, Stop::new());
    let result = within_bound("the service exits", || {
        service.run(|service| {
            wait_until(|| service.inbox.len() == 50);
            let mut inbox = AsyncReceiver::new(service.inbox.clone());
            assert_eq!(block_on(inbox.recv()).unwrap().msg_id, 0);
            Ok(())
        })
    });
    let unread = result.unwrap_err().unread;
    assert!(unread.iter().map(|envelope| envelope.msg_id).eq(1..50), "{unread:?}");
}

#[test]
fn dropping_an_async_receiver_releases_its_channel_although_that_stays_empty() {
    let (sender, channel) = bounded::<()>(0);
    drop(AsyncReceiver::new(channel));
    // Without capacity, this sends nothing unless a thread is about to take the item.
    wait_until(|| sender.try_send(()).expect_err("nobody reads").is_disconnected());
}

#[test]
fn cancelling_recv_loses_no_item() {
    let (sender, channel) = bounded(1);
    let mut receiver = AsyncReceiver::new(channel);
    let items = block_on(async {
        let mut items = Vec::new();
        for item in 0..100 {
            tokio::select! {
                early = receiver.recv() => panic!("received {early:?} from an empty channel"),
                () = task::yield_now() => {}
            }
            let sender = sender.clone();
            thread::spawn(move || sender.send(item).unwrap());
            items.extend(receiver.recv().await);
        }
        items
    });
    assert!(items.into_iter().eq(0..100));
}
