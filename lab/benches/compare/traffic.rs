//! The patterns of traffic. They run in a worker, where a panic of any thread ends the process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::Result;
use lab::table::{Sample, percentile};
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::contender::Contender;
use crate::endpoint::{Endpoint, Layout, Received};

const PAIR: Layout = Layout { servers: 2, senders: 2, message_bytes: 64 };

/// A turn measures at least this many barriers, since few of a large cluster fit into its time.
const MIN_BARRIERS: u64 = 50;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Traffic {
    /// Each sender sends at full speed.
    Flood(Layout),
    /// One server sends to another at full speed, over a link of 1 Gbit/s.
    Gigabit { message_bytes: usize },
    /// Round trips begin at a fixed rate.
    Paced { per_second: u32 },
    /// Each round trip begins when the previous one ends.
    PingPong,
    /// Each server sends one byte to all others, and waits for theirs before it sends the next.
    Barrier { servers: usize },
}

type Figures = Vec<(&'static str, Sample)>;

impl Traffic {
    pub fn layout(self) -> Layout {
        match self {
            Self::Flood(layout) => layout,
            Self::Gigabit { message_bytes } => Layout { servers: 2, senders: 1, message_bytes },
            Self::PingPong | Self::Paced { .. } => PAIR,
            Self::Barrier { servers } => Layout { servers, senders: servers, message_bytes: 1 },
        }
    }

    pub fn measure(self, contender: Contender, seconds: f64) -> Result<Figures> {
        let layout = self.layout();
        let mut endpoints = contender.connect(layout)?;
        let figures = match self {
            Self::Flood(_) => {
                let deliveries = deliveries_per_second(&mut endpoints, layout, seconds);
                vec![("deliveries per second", Sample::PerSecond(deliveries))]
            }
            Self::Gigabit { message_bytes } => {
                let deliveries = deliveries_per_second(&mut endpoints, layout, seconds);
                let bits = deliveries * 8.0 * message_bytes as f64;
                vec![("bits per second", Sample::PerSecond(bits))]
            }
            Self::Paced { per_second } => measure_paced(&mut endpoints, per_second, seconds)?,
            Self::PingPong => {
                let typical = percentile(&mut ping_pong(&mut endpoints, 200), 50);
                latencies(ping_pong(
                    &mut endpoints,
                    (seconds / typical.as_secs_f64()).ceil() as u64,
                ))
            }
            Self::Barrier { .. } => {
                let typical = median_barrier(&mut endpoints, MIN_BARRIERS);
                let count = (seconds / typical.as_secs_f64()).ceil() as u64;
                let median = median_barrier(&mut endpoints, count.max(MIN_BARRIERS));
                vec![("median", Sample::Time(median))]
            }
        };
        // All outboxes are dropped first, so that the servers end together.
        let servers: Vec<_> = endpoints.into_iter().filter_map(|it| it.server).collect();
        for server in servers {
            server.finish()?;
        }
        Ok(figures)
    }
}

fn deliveries_per_second(endpoints: &mut [Endpoint], layout: Layout, seconds: f64) -> f64 {
    let links = (layout.senders * (layout.servers - 1)) as f64;
    // Waits for the connections.
    flood(endpoints, layout, 1);
    // The warm-up tells how many messages fill the time. It starts small, because the contenders'
    // rates differ a hundredfold. Its last flood is long enough that a pause, such as a delayed
    // acknowledgement of TCP, does not dominate.
    let mut count = 4;
    let mut elapsed = flood(endpoints, layout, count).as_secs_f64();
    while elapsed < 0.4 * seconds {
        let growth = f64::min(0.5 * seconds / elapsed, 16.0);
        count = (count as f64 * growth).ceil() as u64;
        elapsed = flood(endpoints, layout, count).as_secs_f64();
    }
    let count = (count as f64 * seconds / elapsed).ceil();
    let elapsed = flood(endpoints, layout, count as u64).as_secs_f64();
    count * links / elapsed
}

fn measure_paced(endpoints: &mut [Endpoint], per_second: u32, seconds: f64) -> Result<Figures> {
    let cpu_time = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    let interval = Duration::from_secs(1) / per_second;
    let count = (f64::from(per_second) * seconds).ceil() as u32;
    flood(endpoints, PAIR, 1);
    paced(endpoints, interval, count / 4);
    let before = cpu_time()?;
    let times = paced(endpoints, interval, count);
    let cost = ("CPU time each", Sample::Time((cpu_time()? - before) / count));
    Ok([latencies(times), vec![cost]].concat())
}

fn latencies(mut times: Vec<Duration>) -> Figures {
    let mut at = |percent| Sample::Time(percentile(&mut times, percent));
    vec![("median", at(50)), ("p99", at(99))]
}

/// Returns the time from the first message sent to the last one received.
fn flood(endpoints: &mut [Endpoint], layout: Layout, count: u64) -> Duration {
    let start = &Barrier::new(layout.servers + layout.senders + 1);
    let started = thread::scope(|scope| {
        for (at, Endpoint { outbox, inbox, .. }) in endpoints.iter_mut().enumerate() {
            let is_sender = at < layout.senders;
            let peers_that_send = layout.senders as u64 - u64::from(is_sender);
            let mut next = vec![0; layout.senders];
            let receive_all = inbox.expect(count * peers_that_send, move |received| {
                let Received { sender, number, bytes } = received;
                assert!(sender != at && next[sender] < count);
                assert!(number.is_none_or(|number| number == next[sender]));
                assert_eq!(bytes, layout.message_bytes);
                next[sender] += 1;
            });
            scope.spawn(move || {
                start.wait();
                receive_all();
            });
            if is_sender {
                scope.spawn(move || {
                    let mut sink = outbox.lock();
                    start.wait();
                    for number in 0..count {
                        sink.send(number).unwrap();
                    }
                    sink.flush().unwrap();
                });
            }
        }
        start.wait();
        Instant::now()
    });
    started.elapsed()
}

/// Returns the latencies. Each begins when its message was due, so it includes delays of the
/// sender.
fn paced(endpoints: &mut [Endpoint], interval: Duration, count: u32) -> Vec<Duration> {
    let [Endpoint { outbox, inbox, .. }, peer] = endpoints else { panic!("not a pair") };
    let latencies = Arc::new(Mutex::new(Vec::with_capacity(count as usize)));
    let start = Instant::now();
    let due = move |number: u32| start + interval * number;
    let receive_all = inbox.expect(count.into(), {
        let latencies = Arc::clone(&latencies);
        move |received| {
            let mut latencies = latencies.lock();
            let number = latencies.len() as u32;
            check(&received, number.into());
            latencies.push(due(number).elapsed());
        }
    });
    thread::scope(|scope| {
        scope.spawn(echo(peer, count.into()));
        scope.spawn(|| {
            let mut sink = outbox.lock();
            for number in 0..count {
                thread::sleep(due(number).saturating_duration_since(Instant::now()));
                sink.send(number.into()).unwrap();
            }
        });
        receive_all();
    });
    mem::take(&mut latencies.lock())
}

/// Returns the latencies of a thread that sends a request, and then waits for the response.
fn ping_pong(endpoints: &mut [Endpoint], count: u64) -> Vec<Duration> {
    let [Endpoint { outbox, inbox, .. }, peer] = endpoints else { panic!("not a pair") };
    let mut sink = outbox.lock();
    thread::scope(|scope| {
        scope.spawn(echo(peer, count));
        let latency = |number| {
            let receive = inbox.expect(1, move |received| check(&received, number));
            let sent = Instant::now();
            sink.send(number).unwrap();
            receive();
            sent.elapsed()
        };
        (0..count).map(latency).collect()
    })
}

/// Prepares to respond to `count` messages, and returns a function that blocks until that is done.
fn echo(endpoint: &mut Endpoint, count: u64) -> impl FnOnce() + Send {
    let outbox = Arc::clone(&endpoint.outbox);
    let mut number = 0;
    endpoint.inbox.expect(count, move |received| {
        check(&received, number);
        outbox.lock().send(number).unwrap();
        number += 1;
    })
}

fn check(received: &Received, expected: u64) {
    assert!(received.number.is_none_or(|number| number == expected));
    assert_eq!(received.bytes, PAIR.message_bytes);
}

/// Lets all servers pass `count` barriers, and returns the median of all their times.
fn median_barrier(endpoints: &mut [Endpoint], count: u64) -> Duration {
    let servers = endpoints.len();
    let mut times = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for endpoint in endpoints {
            threads.push(scope.spawn(move || pass_barriers(endpoint, servers, count)));
        }
        for thread in threads {
            times.extend(thread.join().unwrap());
        }
    });
    percentile(&mut times, 50)
}

/// Returns how long one server takes for each barrier.
///
/// It is enough to count the messages. A byte of the next barrier can take the place of a late one,
/// but no server sends it before all have reached this barrier.
fn pass_barriers(endpoint: &mut Endpoint, servers: usize, count: u64) -> Vec<Duration> {
    let mut sink = endpoint.outbox.lock();
    let next: Arc<[AtomicU64]> = (0..servers).map(|_| AtomicU64::new(0)).collect();
    let mut times = Vec::with_capacity(count as usize);
    for barrier in 0..count {
        let next = Arc::clone(&next);
        let receive_all = endpoint.inbox.expect(servers as u64 - 1, move |received| {
            let expected = next[received.sender].fetch_add(1, Ordering::Relaxed);
            assert!(expected < count);
            assert!(received.number.is_none_or(|number| number == expected));
            assert_eq!(received.bytes, 1);
        });
        let sent = Instant::now();
        sink.send(barrier).unwrap();
        receive_all();
        times.push(sent.elapsed());
    }
    times
}
