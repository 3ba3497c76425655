//! Detects a state machine that reads the wall clock. Comparing two copies that apply an entry at
//! almost the same instant misses a clock reading that is rounded to whole seconds, or that is only
//! compared with another time.
//!
//! A library cannot set the clock, so this check applies each log twice, one second apart. It
//! shifts the times of the entries to around the present, so that some times in the state, such as
//! the end of a lease, fall within that second. To save time, many logs share one pause: all of
//! them are applied before it, and all again after it.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use fastrand::Rng;

use super::effect::{Comparable, Effect, apply};
use super::failure::{Check, Failure, Finding, catch};
use super::log::Step;

pub(super) const MAX_SAMPLES: usize = 500;

const PAUSE: Duration = Duration::from_secs(1);

/// How many failing logs are shrunk together. One log is not enough, because it may not fail again:
/// the length of the pause varies from run to run.
const MAX_FAILURES: usize = 4;

/// Limits the search for a short failing log. Shrinking keeps the last entry, and adds up to two
/// others, which it chooses from this many preceding entries.
const MAX_CAUSES: usize = 50;

pub(super) struct Sample {
    seed: u64,
    log: Vec<Step>,
    /// How long before the present the log begins.
    age: Duration,
}

impl Sample {
    pub(super) fn new(seed: u64, log: Vec<Step>) -> Option<Self> {
        Some(Self { seed, age: Rng::with_seed(!seed).choice(&log)?.elapsed, log })
    }

    fn prefixes(&self) -> Vec<Self> {
        (1..self.log.len()).map(|length| self.select(0..length)).collect()
    }

    /// Returns the candidates for a very short failing log. Each consists of this log's last entry,
    /// preceded by up to two earlier entries.
    fn excerpts(&self) -> Vec<Self> {
        let last = self.log.len() - 1;
        let mut excerpts = vec![self.select([last])];
        for first in last.saturating_sub(MAX_CAUSES)..last {
            excerpts.push(self.select([first, last]));
            excerpts.extend((first + 1..last).map(|second| self.select([first, second, last])));
        }
        excerpts
    }

    fn select(&self, positions: impl IntoIterator<Item = usize>) -> Self {
        Self {
            log: positions.into_iter().map(|position| self.log[position].clone()).collect(),
            ..*self
        }
    }

    fn replay<M: Comparable>(&self, mut machine: M, start: SystemTime) -> Option<(M, Vec<Effect>)> {
        let effects =
            catch(|| self.log.iter().map(|step| apply(&mut machine, step, start)).collect());
        // Ignore a log that fails here. The original log passed all checks, but shifting its times
        // or removing entries may have broken an assumption that its commands rely on.
        effects.ok().map(|effects| (machine, effects))
    }
}

pub(super) fn check<M: Comparable>(
    machine: &dyn Fn() -> M,
    samples: Vec<Sample>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut failed = round(machine, samples, PAUSE);
    // The real time between the two replays of a log was longer than `PAUSE`, because the other
    // logs were replayed in between. A failure may depend on that, so shrinking pauses for as long
    // as the whole first round took.
    let pause = begun.elapsed();
    for reduce in [Sample::prefixes, Sample::excerpts] {
        failed.truncate(MAX_FAILURES);
        let candidates = failed.iter().flat_map(|(sample, _)| reduce(sample)).collect();
        failed.extend(round(machine, candidates, pause));
        failed.sort_by_key(|(sample, _)| (sample.seed, sample.log.len()));
        failed.dedup_by_key(|(sample, _)| sample.seed);
    }
    let shortest = failed.into_iter().min_by_key(|(sample, _)| sample.log.len());
    shortest
        .map_or(Ok(()), |(sample, finding)| Err(Failure::new(sample.seed, &sample.log, finding)))
}

/// Replays all samples, sleeps for `pause`, and replays them again. Returns the samples whose two
/// results differ.
#[expect(clippy::disallowed_methods, reason = "this looks for the effects of the wall clock")]
fn round<M: Comparable>(
    machine: &dyn Fn() -> M,
    samples: Vec<Sample>,
    pause: Duration,
) -> Vec<(Sample, Finding)> {
    let begin = |sample: Sample| {
        let start = SystemTime::now() - sample.age;
        Some((sample.replay(machine(), start)?, start, sample))
    };
    let begun: Vec<_> = samples.into_iter().filter_map(begin).collect();
    if !begun.is_empty() {
        thread::sleep(pause);
    }
    let failed = begun.into_iter().filter_map(|(first, start, sample)| {
        let later = sample.replay(machine(), start)?;
        Some((sample, Check::Clock.compare(("at first", &first), ("later", &later)).err()?))
    });
    failed.collect()
}
