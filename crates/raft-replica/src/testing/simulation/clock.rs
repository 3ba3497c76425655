//! Finds uses of the wall clock that two copies in lockstep do not show: whole seconds, and comparisons.
//!
//! A library cannot set the clock, so this check applies each log twice, a second apart. It moves
//! the log to the present, so that some leases end within that second. All logs of a round share
//! one pause.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use fastrand::Rng;

use super::effect::{Comparable, Effect, apply};
use super::failure::{Check, Failure, Finding, catch};
use super::log::Step;

pub(super) const MAX_SAMPLES: usize = 500;

const PAUSE: Duration = Duration::from_secs(1);

/// How many failed samples are shrunk together. A single one may not fail again, since the pause varies.
const MAX_FAILURES: usize = 4;

/// Shrinking combines the last entry with up to two of this many entries before it.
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

    /// Returns the logs of up to three entries that end with the last one.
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
        // The generated log passed all checks. A moved or shrunk one may break the assumptions of its commands.
        effects.ok().map(|effects| (machine, effects))
    }
}

pub(super) fn check<M: Comparable>(
    machine: &dyn Fn() -> M,
    samples: Vec<Sample>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut failed = round(machine, samples, PAUSE);
    // A sample may have failed only because the replays of the others lengthened its pause.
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

/// Returns the samples whose result differs after the pause.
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
