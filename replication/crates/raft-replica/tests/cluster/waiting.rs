//! Threads and tasks wait for states, responses and events.

use std::error::Error;
use std::fmt::Debug;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{fs, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use harness::{BOUND, Site};
use raft_replica::{Event, Pending, Pid, ProposeError, ReadError, Replica};

use crate::support::{Cluster, Sum, config, wait_for_event};

/// Lets a thread wait for a sum, without a timeout. Returns once its first check fails.
fn wait_for_sum(server: &Arc<Replica<Sum>>, least: u64) -> Receiver<Result<u64, ReadError>> {
    let server = Arc::clone(server);
    let (looked, looks) = unbounded();
    let (done, result) = unbounded();
    let mut looked = Some(looked);
    let find = move |sum: &Sum| {
        if let Some(looked) = looked.take() {
            looked.send(sum.0).unwrap();
        }
        (sum.0 >= least).then_some(sum.0)
    };
    thread::spawn(move || done.send(server.wait_for(Duration::MAX, find)));
    assert!(looks.recv_timeout(BOUND).unwrap() < least);
    result
}

#[test]
fn waiters_on_all_servers_see_a_change() {
    let cluster = Cluster::new(3);
    let servers: Vec<_> = cluster.start_all().into_iter().map(Arc::new).collect();
    let waiters: Vec<_> =
        servers.iter().cycle().take(6).map(|server| wait_for_sum(server, 2)).collect();
    servers[0].propose(&vec![1]).unwrap();
    servers[0].propose(&vec![1]).unwrap();
    for waiter in waiters {
        assert_eq!(waiter.recv_timeout(BOUND), Ok(Ok(2)));
    }
}

#[test]
fn a_wait_ends_at_its_timeout_or_when_the_server_stops() {
    let cluster = Cluster::new(1);
    // The last read gets two election timeouts.
    let server =
        Arc::new(cluster.builder(1).election_timeout(BOUND).start(Sum::default()).unwrap());
    let waiter = wait_for_sum(&server, 1);
    let result = server.wait_for(Duration::from_millis(50), |_| None::<()>);
    assert_eq!(result, Err(ReadError::NotFound));
    assert_eq!(server.wait_for(Duration::ZERO, |sum| Some(sum.0)), Ok(0));
    server.shutdown();
    assert_eq!(waiter.recv_timeout(BOUND), Ok(Err(ReadError::Stopped)));
}

#[test]
fn a_server_that_is_cut_off_does_not_report_that_nothing_has_changed() {
    let cluster = Cluster::new(2);
    let mut servers = cluster.start_all();
    servers[0].propose(&vec![1]).unwrap();
    servers.truncate(1);
    let result = servers[0].wait_for(Duration::from_millis(50), |_| None::<()>);
    assert_eq!(result, Err(ReadError::TimedOut));
}

#[test]
fn a_wait_never_sees_a_stale_state() {
    let cluster = Cluster::new(2);
    cluster.start_all()[0].propose(&vec![5]).unwrap();
    assert_eq!(cluster.start_all()[1].wait_for(BOUND, |sum| Some(sum.0)), Ok(5));
}

#[test]
fn a_waiter_sees_a_change_that_arrives_in_a_snapshot() {
    let cluster = Cluster::new(3);
    let start = |pid| cluster.builder(pid).snapshot_after(1_000).start(Sum::default()).unwrap();
    let [one, two, three] = [1, 2, 3].map(start).map(Arc::new);
    let waiter = wait_for_sum(&three, 200);
    let events = three.subscribe();
    two.read(|_| ()).unwrap();
    drop((one, two));
    // Two servers continue at sockets that the third one does not know, and cannot reach it either.
    let elsewhere = Site::empty();
    let socket = cluster.site.socket(3);
    let hidden = elsewhere.path("hidden");
    fs::rename(&socket, &hidden).unwrap();
    let moved = config(&elsewhere, 1..=3);
    let majority = [1, 2].map(|pid| {
        let builder = Replica::builder(&moved, Pid::new(pid), cluster.data(pid));
        builder.timeout(BOUND).snapshot_after(1_000).start(Sum::default()).unwrap()
    });
    // The command does not fit into the first segment, so a snapshot deletes entries that the third
    // server lacks.
    majority[0].propose(&vec![200; 1 << 20]).unwrap();
    for server in &majority {
        server.read(|_| ()).unwrap();
        server.snapshot().unwrap();
    }
    drop(majority);
    fs::rename(hidden, socket).unwrap();
    let _majority = [1, 2].map(start);
    assert_eq!(waiter.recv_timeout(BOUND), Ok(Ok(200)));
    wait_for_event(&events, |event| matches!(event, Event::SnapshotReceived(_)));
}

struct Notify(Sender<()>);

impl Wake for Notify {
    fn wake(self: Arc<Self>) {
        // A finished task needs no notification.
        let _ = self.0.send(());
    }
}

/// Polls a future before `unblock`, and once more after its waker was called.
fn complete<F: Future, G>(future: F, unblock: impl FnOnce() -> G) -> F::Output {
    let (notify, woken) = unbounded();
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Notify(notify)));
    // A task can move to another waker.
    for waker in [Waker::noop(), &waker] {
        assert!(future.as_mut().poll(&mut Context::from_waker(waker)).is_pending());
    }
    let _guard = unblock();
    woken.recv_timeout(BOUND).unwrap();
    let Poll::Ready(output) = future.poll(&mut Context::from_waker(&waker)) else {
        panic!("the task was woken in vain")
    };
    output
}

#[test]
fn a_task_is_woken_by_a_response_a_barrier_and_a_shutdown() {
    let cluster = Cluster::new(2);
    let start = |pid| cluster.start(pid).unwrap();
    let one = start(1);
    assert_eq!(complete(one.submit(&vec![5]).unwrap(), || start(2)).unwrap(), 5);
    drop(one);
    let two = start(2);
    complete(two.barrier(), || start(1)).unwrap();
    assert_eq!(two.read_local(|sum| sum.0), Ok(5));
    let result = complete(two.submit(&vec![1]).unwrap(), || two.shutdown());
    assert!(matches!(result, Err(ProposeError::Stopped)));
    assert_eq!(two.barrier().wait(BOUND), Err(ReadError::Stopped));
}

/// Runs a future in this thread. Calls `idle` whenever the future waits, and nothing has woken it
/// yet.
fn block_on<F: Future + Send>(future: F, mut idle: impl FnMut()) -> F::Output {
    let (notify, woken) = unbounded();
    let waker = Waker::from(Arc::new(Notify(notify)));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        if woken.is_empty() {
            idle();
        }
        woken.recv_timeout(BOUND).unwrap();
    }
}

#[test]
fn a_task_waits_for_a_state_until_the_server_stops() {
    let cluster = Cluster::new(2);
    let servers = cluster.start_all();
    let reaches_three = servers[0].wait_for_async(|sum| (sum.0 >= 3).then_some(()));
    let add_one = || {
        servers[1].propose(&vec![1]).unwrap();
    };
    assert_eq!(block_on(reaches_three, add_one), Ok(()));

    let never = servers[0].wait_for_async(|_| None::<()>);
    let stop = || {
        servers[0].shutdown();
    };
    assert_eq!(block_on(never, stop), Err(ReadError::Stopped));
}

#[test]
fn the_applied_position_covers_each_response_and_each_barrier() {
    let cluster = Cluster::new(2);
    let servers = cluster.start_all();
    let before = servers[1].applied_position();
    servers[0].propose(&vec![1]).unwrap();
    let answered = servers[0].applied_position();
    assert!(answered > before);

    servers[1].barrier().wait(BOUND).unwrap();
    assert!(servers[1].applied_position() >= answered);
    servers[1].changed_since(before).wait(BOUND).unwrap();
}

#[test]
fn a_barrier_and_a_command_that_time_out_can_be_awaited_again() {
    let cluster = Cluster::new(2);
    let one = cluster.start(1).unwrap();
    let barrier = one.barrier();
    let command = one.submit(&vec![5]).unwrap();
    assert_eq!(barrier.wait(Duration::ZERO), Err(ReadError::TimedOut));
    assert!(!command.wait_until_ready(Duration::ZERO));
    assert_eq!(command.index(), None);

    let _two = cluster.start(2).unwrap();
    assert_eq!(barrier.wait(BOUND), Ok(()));
    assert!(command.wait_until_ready(BOUND));
    assert!(command.index().is_some());
    assert_eq!(command.wait(Duration::ZERO).unwrap(), 5);
}

#[test]
fn each_subscriber_gets_all_events_until_the_server_stops() {
    let cluster = Cluster::new(1);
    let server = cluster.builder(1).snapshot_after(1_000).start(Sum::default()).unwrap();
    server.read(|_| ()).unwrap();
    let subscribers = [server.subscribe(), server.subscribe()];
    server.propose(&vec![1; 1_000]).unwrap();
    for events in &subscribers {
        wait_for_event(events, |event| *event == Event::Leader(Some(Pid::new(1))));
        wait_for_event(events, |event| matches!(event, Event::Snapshot(_)));
    }
    server.shutdown();
    for events in subscribers.into_iter().chain([server.subscribe()]) {
        while events.try_recv().is_ok() {}
        assert_eq!(events.recv_timeout(BOUND), Err(RecvTimeoutError::Disconnected));
    }
}

/// Pending responses and errors can cross threads, even if the response itself cannot.
const _: fn() = || {
    struct Opaque;
    fn is_shareable<T: Send + Sync + Debug + Unpin>() {}
    fn works_with_question_mark<E: Into<Box<dyn Error + Send + Sync>>>() {}
    is_shareable::<Pending<Rc<Opaque>>>();
    is_shareable::<Replica<Sum>>();
    works_with_question_mark::<ProposeError<Rc<Opaque>>>();
};
