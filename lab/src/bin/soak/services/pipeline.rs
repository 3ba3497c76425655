//! Restarts each [stage](super::stage) of a full pipeline: source → relay → relay → sink.
//!
//! Nothing is ever broken, only slow. So each stop must exit with 0, and the sink must get each
//! record once and in order. One stage restarts at a time, and each only once, because senders may
//! give up messages during a second restart within the linger time.

use std::time::{Duration, Instant};
use std::{array, thread};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use super::SERVERS;
use super::cluster::{Cluster, pid_of};
use super::faults::request_stop;
use super::stage::Pace;

const SINK: usize = SERVERS - 1;

/// The stage handles no further record until its next request.
const PAUSED: Pace = Pace { records: 1, pause: Duration::MAX };

/// The pace of the sink during a stop. The last messages of a stage then need about 10 s, with
/// pauses, while the stage before it fills its whole send window.
const BATCHES: Pace = Pace { records: 1_500, pause: Duration::from_millis(1_200) };

/// The sink never pauses for long. The relays do, because a window frees a whole frame at a time.
const CRAWLING: Pace = Pace { records: 1, pause: Duration::from_millis(10) };

/// Well beyond the 8 s that a stop has in trouble.
const OBSTACLE_TIME: Duration = Duration::from_secs(13);

/// If the source sends nothing for this long, all queues behind it count as full.
const BACKPRESSURE_TIME: Duration = Duration::from_secs(1);

/// What holds up a stop at its beginning.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    /// One record takes that long in the stage that stops.
    SlowHandler,
    PausedSink,
    CrawlingSink,
}

/// Returns a summary.
pub fn run(cluster: &mut Cluster, random: &mut Rng) -> Result<String> {
    let mut stages: [usize; SERVERS] = array::from_fn(|at| at);
    random.shuffle(&mut stages);
    let mut obstacles: [_; SERVERS] = [
        None,
        Some(Obstacle::SlowHandler),
        Some(Obstacle::PausedSink),
        Some(Obstacle::CrawlingSink),
    ];
    random.shuffle(&mut obstacles);

    catch_up(cluster)?;
    let mut seconds = Vec::new();
    for (at, obstacle) in stages.into_iter().zip(obstacles) {
        let restart = format!("the restart of stage {} with the obstacle {obstacle:?}", pid_of(at));
        cluster.note(&restart)?;
        let duration = restart_stage(cluster, at, obstacle, random)
            .with_context(|| format!("{restart} has failed"))?;
        seconds.push(duration.as_secs());
    }

    for at in 0..SERVERS {
        request_stop(cluster, at, random)?;
        cluster.await_exit(at)?;
    }
    let ledger = cluster.ledger();
    ledger.audit_exits()?;
    Ok(format!(
        "{} records passed the pipeline, with stops of {seconds:?} s",
        ledger.records.audit()?
    ))
}

/// Returns how long the stop took.
fn restart_stage(
    cluster: &mut Cluster,
    at: usize,
    obstacle: Option<Obstacle>,
    random: &mut Rng,
) -> Result<Duration> {
    fill(cluster)?;
    let (slow_stage, pace) = match obstacle {
        None => (SINK, BATCHES),
        Some(Obstacle::SlowHandler) => (at, PAUSED),
        Some(Obstacle::PausedSink) => (SINK, PAUSED),
        Some(Obstacle::CrawlingSink) => (SINK, CRAWLING),
    };
    cluster.request(SINK, &BATCHES);
    cluster.request(slow_stage, &pace);

    let earlier_pings = cluster.ledger().timed_out_pings;
    let began = Instant::now();
    request_stop(cluster, at, random)?;
    let mut has_missed_obstacle = false;
    if obstacle.is_some() {
        // `run_for` would replace a process that ends too early.
        thread::sleep(OBSTACLE_TIME);
        has_missed_obstacle = cluster.has_ended(at)?;
        cluster.request(slow_stage, if slow_stage == SINK { &BATCHES } else { &Pace::FULL_SPEED });
    }
    cluster.await_exit(at)?;
    let duration = began.elapsed();

    cluster.ledger().audit_exits()?;
    ensure!(!has_missed_obstacle, "the obstacle has not held up the stop");
    let has_pinged = cluster.ledger().timed_out_pings > earlier_pings;
    ensure!(has_pinged || obstacle.is_none(), "no ping has timed out during the stop");
    catch_up(cluster)?;
    Ok(duration)
}

/// Pauses the sink, and waits until the backpressure has reached the source.
fn fill(cluster: &mut Cluster) -> Result<()> {
    cluster.request(SINK, &PAUSED);
    let is_blocked = || {
        let before = cluster.ledger().records.produced;
        cluster.run_for(BACKPRESSURE_TIME)?;
        Ok(cluster.ledger().records.produced == before)
    };
    harness::try_poll("backpressure", is_blocked, |is| *is).map(drop)
}

/// Waits until a new record has passed all stages, so that all are connected, and the backlog of
/// one restart does not prolong the next.
fn catch_up(cluster: &mut Cluster) -> Result<()> {
    cluster.request(SINK, &Pace::FULL_SPEED);
    let next = cluster.ledger().records.produced;
    cluster.run_until("a new record at the sink", |ledger| ledger.records.has_reached(next))?;
    cluster.ledger().records.audit_order().map(drop)
}
