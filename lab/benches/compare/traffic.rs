//! The patterns of traffic. They run in a worker, where a panic of any thread ends the process.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::table::{Sample, percentile};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::contender::{Contender, Endpoint, Layout, Received, libzmq_pair};

const PAIR: Layout = Layout { servers: 2, senders: 2, message_bytes: 64 };

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Traffic {
    /// Each sender sends at full speed.
    Flood(Layout),
    /// Round trips begin at a fixed rate.
    Paced { per_second: u32 },
    /// Each round trip begins when the previous one ends.
    PingPong,
}

type Figures = Vec<(&'static str, Sample)>;

impl Traffic {
    pub fn measure(self, contender: Contender, seconds: f64) -> Result<Figures> {
        let mut endpoints = match self {
            Self::Flood(layout) => contender.connect(layout)?,
            Self::PingPong if contender == Contender::Libzmq => libzmq_pair(PAIR)?,
            Self::PingPong | Self::Paced { .. } => contender.connect(PAIR)?,
        };
        let figures = match self {
            Self::Flood(layout) => measure_flood(&mut endpoints, layout, seconds),
            Self::Paced { per_second } => measure_paced(&mut endpoints, per_second, seconds)?,
            Self::PingPong => {
                let typical = percentile(&mut ping_pong(&mut endpoints, 200), 50);
                latencies(ping_pong(
                    &mut endpoints,
                    (seconds / typical.as_secs_f64()).ceil() as u64,
                ))
            }
        };
        // All outboxes are dropped first, so that the servers end together.
        let servers: Vec<_> = endpoints.into_iter().filter_map(|it| it.server).collect();
        for server in servers {
            ensure!(server.join().all_acknowledged(), "messages were not acknowledged");
        }
        Ok(figures)
    }
}

fn measure_flood(endpoints: &mut [Endpoint], layout: Layout, seconds: f64) -> Figures {
    let links = (layout.senders * (layout.servers - 1)) as f64;
    // Waits for the connections.
    flood(endpoints, layout, 1);
    let mut deliveries_per_second = |expected: f64, seconds: f64| {
        let count = (expected * seconds / links).ceil();
        count * links / flood(endpoints, layout, count as u64).as_secs_f64()
    };
    // The warm-up tells how many messages fill the time.
    let guess = 1.0 / (100e-9 + 0.3e-9 * layout.message_bytes as f64);
    let estimate = deliveries_per_second(guess, seconds / 4.0);
    vec![("deliveries per second", Sample::PerSecond(deliveries_per_second(estimate, seconds)))]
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
        for (at, Endpoint { send, receive, .. }) in endpoints.iter_mut().enumerate() {
            let is_sender = at < layout.senders;
            scope.spawn(move || {
                let mut next = vec![0; layout.senders];
                start.wait();
                for _ in 0..count * (layout.senders as u64 - u64::from(is_sender)) {
                    let Received { sender, number, bytes } = receive().unwrap();
                    assert!(number.is_none_or(|number| number == next[sender]));
                    assert_eq!(bytes, layout.message_bytes);
                    next[sender] += 1;
                }
            });
            if is_sender {
                scope.spawn(move || {
                    start.wait();
                    for number in 0..count {
                        send(number).unwrap();
                    }
                });
            }
        }
        start.wait();
        Instant::now()
    });
    started.elapsed()
}

/// Returns the latencies. Each begins when its message was due, so it includes delays of the sender.
fn paced(endpoints: &mut [Endpoint], interval: Duration, count: u32) -> Vec<Duration> {
    let [Endpoint { send, receive, .. }, peer] = endpoints else { panic!("not a pair") };
    let start = Instant::now();
    let schedule = || (0..count).map(|number| (u64::from(number), start + interval * number));
    thread::scope(|scope| {
        scope.spawn(|| echo(peer, count.into()));
        scope.spawn(|| {
            for (number, due) in schedule() {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                send(number).unwrap();
            }
        });
        let latency = |(number, due): (u64, Instant)| {
            check(receive(), number);
            due.elapsed()
        };
        schedule().map(latency).collect()
    })
}

fn ping_pong(endpoints: &mut [Endpoint], count: u64) -> Vec<Duration> {
    let [Endpoint { send, receive, .. }, peer] = endpoints else { panic!("not a pair") };
    thread::scope(|scope| {
        scope.spawn(|| echo(peer, count));
        let latency = |number| {
            let sent = Instant::now();
            send(number).unwrap();
            check(receive(), number);
            sent.elapsed()
        };
        (0..count).map(latency).collect()
    })
}

fn echo(Endpoint { send, receive, .. }: &mut Endpoint, count: u64) {
    for number in 0..count {
        check(receive(), number);
        send(number).unwrap();
    }
}

fn check(received: Result<Received>, expected: u64) {
    let Received { number, bytes, .. } = received.unwrap();
    assert!(number.is_none_or(|number| number == expected));
    assert_eq!(bytes, PAIR.message_bytes);
}
