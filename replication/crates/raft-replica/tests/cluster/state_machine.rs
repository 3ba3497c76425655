//! State machines that panic, hang or ignore errors.

use std::io::{self, BufWriter, Read, Write};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use harness::BOUND;
use raft_replica::{
    Builder, ConditionKind, Entry, ProposeError, ReadError, Replica, Snapshot, State, StateMachine,
};

use crate::support::{Cluster, Sum, wait_for_condition, wait_for_stop};

/// A sum whose `apply` and snapshots pause halfway, until the test tells them how to continue.
struct Paused {
    sum: Sum,
    pauses: Sender<Pause>,
}

/// Dropping this lets the state machine continue.
struct Pause(Sender<()>);

impl Pause {
    fn panic(self) {
        self.0.send(()).unwrap();
    }
}

fn pause(pauses: &Sender<Pause>) {
    let (panic, end) = bounded(0);
    pauses.send(Pause(panic)).unwrap();
    assert!(end.recv().is_err(), "a mistake of the application");
}

impl StateMachine for Paused {
    type Command = Vec<u8>;
    type Response = u64;

    fn apply(&mut self, command: Vec<u8>, entry: &Entry) -> u64 {
        let response = self.sum.apply(command, entry);
        pause(&self.pauses);
        response
    }
}

impl State for Paused {
    fn snapshot(&self) -> Snapshot {
        let sum = self.sum.0;
        let pauses = self.pauses.clone();
        Snapshot::new(move |file| {
            // The buffer writes when it is dropped, and ignores an error then.
            let mut buffer = BufWriter::new(file);
            buffer.write_all(&rmp_serde::to_vec(&sum).unwrap())?;
            pause(&pauses);
            Ok(())
        })
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.sum.restore(file)
    }
}

/// Starts the only server. Returns it, and a function that blocks until its next pause.
fn start(builder: Builder<Paused>) -> (Replica<Paused>, impl Fn() -> Pause) {
    let (pauses, paused) = bounded(0);
    let server = builder.start(Paused { sum: Sum::default(), pauses }).unwrap();
    (server, move || paused.recv_timeout(BOUND).unwrap())
}

/// Returns a server that is writing a snapshot of the sum 7.
fn start_snapshot(cluster: &Cluster) -> (Replica<Paused>, Pause) {
    let (server, next_pause) = start(cluster.builder(1).snapshot_after(1_000));
    let pending = server.submit(&vec![7; 1_000]).unwrap();
    drop(next_pause());
    pending.wait(BOUND).unwrap();
    (server, next_pause())
}

#[test]
fn a_shutdown_discards_a_snapshot_whose_last_write_fails_unnoticed() {
    let cluster = Cluster::new(1);
    let (server, writing) = start_snapshot(&cluster);
    thread::scope(|scope| {
        scope.spawn(|| server.shutdown());
        wait_for_stop(&server, "has shut the server down");
        drop(writing);
    });
    assert_eq!(cluster.start(1).unwrap().read(|sum| sum.0), Ok(7));
}

#[test]
fn a_panic_in_the_snapshot_closure_is_a_warning() {
    let cluster = Cluster::new(1);
    let (server, writing) = start_snapshot(&cluster);
    writing.panic();
    let cause = "the application has panicked: a mistake of the application";
    wait_for_condition(&server, ConditionKind::SnapshotFailed, &[]);
    let status = server.status();
    assert!(status.problem().is_none() && status.to_string().contains(cause), "{status}");
}

#[test]
fn a_panic_in_apply_stops_the_server_and_hides_the_state() {
    let cluster = Cluster::new(1);
    let (server, next_pause) = start(cluster.builder(1));
    let pending = server.submit(&vec![1]).unwrap();
    next_pause().panic();
    assert_eq!(server.read(|_| ()), Err(ReadError::Stopped));
    assert_eq!(server.read_local(|_| ()), Err(ReadError::Stopped));
    assert!(matches!(pending.wait(BOUND), Err(ProposeError::Stopped)));
    let reason = "the application's `apply` has panicked at entry 3";
    wait_for_stop(&server, reason);
    assert!(server.shutdown().failure.unwrap().contains(reason));
}

#[test]
fn reads_and_shutdown_do_not_wait_for_a_hanging_apply() {
    let cluster = Cluster::new(1);
    let (server, next_pause) = start(cluster.builder(1).timeout(Duration::from_millis(100)));
    let pending = server.submit(&vec![1]).unwrap();
    let _applying = next_pause();
    assert_eq!(server.read(|_| ()), Err(ReadError::TimedOut));
    wait_for_condition(&server, ConditionKind::ApplyStalled, &[]);
    assert!(server.shutdown().failure.unwrap().contains("apply-1"));
    assert!(matches!(pending.wait(BOUND), Err(ProposeError::Stopped)));
}

#[test]
#[should_panic = "must not call its replica"]
fn a_read_closure_cannot_shut_its_replica_down() {
    let cluster = Cluster::new(1);
    let replica = cluster.start(1).unwrap();
    replica.read_local(|_| replica.shutdown()).unwrap();
}
