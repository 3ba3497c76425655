//! A soak in which the memory, file descriptors and threads of each server must level off.
//!
//! Each server is a process on a machine of its own, and sends to the next one for ever. All of
//! them read their inboxes and events more slowly than these fill.
//!
//! ```text
//!      large messages       small messages       small messages
//!   1 ───────────────► 2 ───────────────────► 3 ───────────────► 4
//!                             the link flaps                never starts
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};
use crossbeam_channel::{Receiver, Sender};
use harness::status_field;
use lab::network::{self, Impairment, Machine};
use lab::servers::{ONE, Servers, THREE, TWO};
use lab::worker::{self, Worker};
use raft_cluster::{Bytes, Envelope, Pid};
use serde::{Deserialize, Serialize};

/// Longer than the peer timeout, so that messages are returned.
const OUTAGE: Duration = Duration::from_secs(7);
const UPTIME: Duration = Duration::from_secs(5);
const FLAPS_PER_MINUTE: usize = 5;

/// With a small window, little traffic fills all queues within the first minute.
const WINDOW_BYTES: usize = 1 << 20;
const BURST_LEN: usize = 100;
const BURST_INTERVAL: Duration = Duration::from_millis(50);

/// So slow that the server checks between two reads whether the inbox was dropped.
const TIME_PER_MESSAGE: Duration = Duration::from_millis(2_200);

/// At this pace, only one message of each returned burst finds space among the events.
const TIME_PER_EVENT: Duration = BURST_INTERVAL;

/// By how much a server may grow in two minutes. A leak of one for each flap would come to ten.
const TOLERANCE: Usage = Usage { memory_mib: 24, descriptors: 4, threads: 4 };

#[test]
fn memory_descriptors_and_threads_level_off() -> Result<()> {
    let with_tls = thread::spawn(|| soak("TLS", Servers::with_keys));
    let with_libzmq = soak("libzmq", |servers| servers);
    with_tls.join().unwrap().and(with_libzmq)
}

fn soak(transport: &str, configure: fn(Servers) -> Servers) -> Result<()> {
    let mut cluster = Cluster::start(configure)?;
    let mut minutes = Vec::new();
    for minute in 1..=4 {
        let usage = cluster.run_for_a_minute()?;
        println!("{transport}, minute {minute}: {usage:?}");
        minutes.push(usage);
    }
    // In the first minute, the queues fill, and keepalive has not closed any connection yet.
    for (second, last) in minutes[1].iter().zip(&minutes[3]) {
        ensure!(last.is_level_with(second), "with {transport}, {second:?} has grown to {last:?}");
    }
    cluster.check_activity()
}

struct Cluster {
    machines: Vec<Machine>,
    workers: Vec<Worker>,
}

impl Cluster {
    fn start(configure: fn(Servers) -> Servers) -> Result<Self> {
        let machines = network::machines(4)?;
        let servers = configure(Servers::at(machines.iter().map(Machine::url)));
        let senders = [(ONE, WINDOW_BYTES * 7 / 8), (TWO, 1_000), (THREE, 1_000)];
        let mut workers = Vec::new();
        for (machine, (pid, message_bytes)) in machines.iter().zip(senders) {
            let role = Role { servers: servers.clone(), pid, message_bytes };
            workers.push(machine.namespace.enter(|| Worker::spawn(&role))?);
        }
        Ok(Self { machines, workers })
    }

    /// Returns the lowest usage of each server, which leaves out passing attempts to connect.
    fn run_for_a_minute(&self) -> Result<Vec<Usage>> {
        let mut lowest = vec![Usage::MAX; self.workers.len()];
        for _ in 0..FLAPS_PER_MINUTE {
            self.flap()?;
            for (lowest, worker) in lowest.iter_mut().zip(&self.workers) {
                *lowest = lowest.min(Usage::of(worker)?);
            }
        }
        Ok(lowest)
    }

    fn flap(&self) -> Result<()> {
        let two = &self.machines[1];
        let three = &self.machines[2];
        // As after a partition of minutes, neither end learns that the other has closed its socket.
        three.forget_connections(two)?;
        let partition =
            Impairment::from_iter([two.drop_packets_from(three)?, three.drop_packets_from(two)?]);
        thread::sleep(OUTAGE);
        partition.heal()?;
        thread::sleep(UPTIME);
        Ok(())
    }

    /// Servers that do nothing would level off too.
    fn check_activity(&mut self) -> Result<()> {
        for worker in &mut self.workers[1..] {
            let activity: Activity = worker.call(&())?;
            ensure!(activity.messages_read > 50, "{activity:?}");
            ensure!(activity.events_read > 1_000, "{activity:?}");
            ensure!(activity.connections_abandoned > 10, "{activity:?}");
        }
        Ok(())
    }
}

/// The resources of a process, as the kernel reports them.
#[derive(Clone, Copy, Debug)]
struct Usage {
    memory_mib: usize,
    descriptors: usize,
    threads: usize,
}

impl Usage {
    const MAX: Self = Self { memory_mib: usize::MAX, descriptors: usize::MAX, threads: usize::MAX };

    fn of(worker: &Worker) -> Result<Self> {
        let id = worker.process_id();
        Ok(Self {
            memory_mib: status_field(id, "RssAnon")? / 1_024,
            descriptors: fs::read_dir(format!("/proc/{id}/fd"))?.count(),
            threads: status_field(id, "Threads")?,
        })
    }

    fn min(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib.min(other.memory_mib),
            descriptors: self.descriptors.min(other.descriptors),
            threads: self.threads.min(other.threads),
        }
    }

    fn is_level_with(&self, earlier: &Self) -> bool {
        self.memory_mib <= earlier.memory_mib + TOLERANCE.memory_mib
            && self.descriptors <= earlier.descriptors + TOLERANCE.descriptors
            && self.threads <= earlier.threads + TOLERANCE.threads
    }
}

#[derive(Serialize, Deserialize)]
struct Role {
    servers: Servers,
    pid: Pid,
    message_bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct Activity {
    messages_read: usize,
    events_read: usize,
    connections_abandoned: u64,
}

#[test]
#[ignore = "the other test runs it as a server"]
fn worker() -> Result<()> {
    static MESSAGES_READ: AtomicUsize = AtomicUsize::new(0);
    static EVENTS_READ: AtomicUsize = AtomicUsize::new(0);

    let Some(Role { servers, pid, message_bytes }) = worker::role()? else { return Ok(()) };
    let (mailbox, server) =
        servers.start_with(pid, |it| it.window(WINDOW_BYTES).outbox_capacity(BURST_LEN))?;
    let events = server.events().clone();
    let next = Pid::new(pid.as_u32() + 1);
    thread::spawn(move || send_bursts(&mailbox.outbox, next, message_bytes));
    thread::spawn(move || read_slowly(&mailbox.inbox, TIME_PER_MESSAGE, &MESSAGES_READ));
    thread::spawn(move || read_slowly(&events, TIME_PER_EVENT, &EVENTS_READ));
    loop {
        worker::request::<()>()?;
        let peers = server.stats().peers;
        worker::respond(&Activity {
            messages_read: MESSAGES_READ.load(Ordering::Relaxed),
            events_read: EVENTS_READ.load(Ordering::Relaxed),
            connections_abandoned: peers.iter().map(|peer| peer.connection_failures.silent).sum(),
        })?;
    }
}

fn send_bursts(outbox: &Sender<Envelope>, to: Pid, message_bytes: usize) {
    let message = Bytes::from(vec![7; message_bytes]);
    loop {
        for _ in 0..BURST_LEN {
            outbox.send(Envelope::to(to, message.clone())).unwrap();
        }
        thread::sleep(BURST_INTERVAL);
    }
}

fn read_slowly<T>(channel: &Receiver<T>, time_per_item: Duration, count: &AtomicUsize) {
    for _item in channel {
        count.fetch_add(1, Ordering::Relaxed);
        thread::sleep(time_per_item);
    }
}
