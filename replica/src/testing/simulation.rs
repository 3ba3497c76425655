//! Finds the mistakes in a user's state machine.
//!
//! Faults of servers reach a state machine only as entries and snapshots. So this needs no cluster: it generates logs,
//! and takes a snapshot after each entry. That is faster, and a log can be shrunk.

mod clock;
mod copies;
mod difference;
#[cfg(feature = "redb")]
mod disk;
mod effect;
mod failure;
mod log;
mod shrinking;
#[cfg(test)]
mod tests;
mod upgrade;

use std::fmt::{self, Debug};
use std::ops::Range;

use fastrand::Rng;

use self::copies::{Copies, Subject};
#[cfg(feature = "redb")]
pub use self::disk::DiskSimulation;
pub use self::failure::Failure;
use self::failure::Finding;
use self::log::{Generator, Step};
use self::shrinking::{FailedLog, reproduce};
use crate::machine::StateMachine;

/// The log of a failure that no entry has caused.
const NO_ENTRIES: &[Step] = &[];

/// Applies random commands to several copies of a state machine, and compares them after each entry.
///
/// ```
/// use raft_replica::testing::Simulation;
/// # use raft_replica::{Entry, StateMachine};
/// # use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Response = u64;
/// #     fn apply(&mut self, add: u64, _: &Entry) -> u64 { self.0 += add; self.0 }
/// # }
///
/// Simulation::new(Counter::default, |_counter, random| 2 * random.u64(..100))
///     .invariant("the sum is even", |counter| counter.0 % 2 == 0)
///     .run()?;
/// # Ok::<(), raft_replica::testing::Failure>(())
/// ```
///
/// It always checks that:
///
/// - all copies have equal states, responses and deadlines;
/// - a snapshot restores the whole state, into a new machine and into a used one;
/// - `on_deadline` handles everything that is due;
/// - the wall clock has no effect;
/// - commands and responses survive encoding, and nothing panics.
///
/// It compares states with `PartialEq`, so the order of a `HashMap` matters only if your code depends on it. Between
/// two entries, up to an hour passes, or the time until the next deadline. A [`Failure`] is shrunk to a few commands.
#[must_use = "a simulation does nothing until you call `run`"]
pub struct Simulation<M: StateMachine> {
    subject: Subject<M>,
    command: Box<NewCommand<M, M::Command>>,
    may_repeat: fn(&M::Command) -> bool,
    seeds: Range<u64>,
    entries: usize,
}

type NewCommand<M, C> = dyn Fn(&M, &mut Rng) -> C;

/// A generated log. It ends early if a check fails.
struct Exploration {
    log: Vec<Step>,
    finding: Option<Finding>,
}

impl<M: StateMachine<Command: Debug, Response: Debug> + PartialEq + Debug> Simulation<M> {
    /// Returns a simulation. `machine` returns the first state. `command` returns a random command for a state.
    ///
    /// Choose from few keys and clients, so that the commands meet each other.
    pub fn new(
        machine: impl Fn() -> M + 'static,
        command: impl Fn(&M, &mut Rng) -> M::Command + 'static,
    ) -> Self {
        let subject = Subject { machine: Box::new(machine), old: None, invariants: Vec::new() };
        Self {
            subject,
            command: Box::new(command),
            may_repeat: |_| false,
            seeds: 0..200,
            entries: 50,
        }
    }

    /// Adds a condition that must hold after each entry.
    pub fn invariant(mut self, name: &'static str, holds: impl Fn(&M) -> bool + 'static) -> Self {
        self.subject.invariants.push((name, Box::new(holds)));
        self
    }

    /// Repeats the selected commands, as a client does that got no answer. Each may change the state only once.
    ///
    /// Commands with a [request id](crate::Replica::propose_once) need no such check: `apply` sees them only once.
    ///
    /// The repetition comes within ten seconds. A few other commands may come before it.
    pub fn repeat(mut self, select: fn(&M::Command) -> bool) -> Self {
        self.may_repeat = select;
        self
    }

    /// Adds a copy of an older version, as during a rolling upgrade. It leaves with the first command that
    /// [requires](StateMachine::required_version) a later version.
    ///
    /// Until then, both versions must respond alike, and get the same state from each other's snapshots.
    pub fn upgrade_from<Old>(mut self, machine: impl Fn() -> Old + 'static) -> Self
    where
        Old: StateMachine<Response: Debug> + PartialEq + Debug,
    {
        self.subject.old = Some(Box::new(move || upgrade::old_version(&machine)));
        self
    }

    /// Sets the seeds. Each one gives a log. The default is `0..200`.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets how many entries each log has. The default is 50.
    pub fn entries(mut self, count: usize) -> Self {
        self.entries = count;
        self
    }

    /// Runs the simulation. It takes at least a second, since it replays the logs after the wall clock has advanced.
    ///
    /// # Errors
    ///
    /// Returns the first failed check.
    pub fn run(&self) -> Result<(), Failure> {
        let mut samples = Vec::new();
        let mut unrepeatable = None;
        for seed in self.seeds.clone() {
            let Exploration { log, finding } = self.explore(seed)?;
            if let Some(finding) = finding {
                if reproduce(&log, finding.check, |log| self.replay(log)).is_some() {
                    return Err(FailedLog { log, finding }.shrink(seed, |log| self.replay(log)));
                }
                // Perhaps a second has just ended. The check of the clock can shrink that.
                unrepeatable.get_or_insert(Failure::new(seed, &log, finding));
            }
            if samples.len() < clock::MAX_SAMPLES {
                if let Some(sample) = clock::Sample::new(seed, log) {
                    samples.push(sample);
                }
            }
        }
        clock::check(&self.subject.machine, samples)?;
        unrepeatable.map_or(Ok(()), Err)
    }

    /// Generates a log, up to the first failed check. Fails if a generated command is invalid.
    fn explore(&self, seed: u64) -> Result<Exploration, Failure> {
        let mut copies = Copies::new(&self.subject);
        let mut generator = Generator::new(seed, copies.version(), self.entries);
        let mut log = Vec::new();
        while log.len() < self.entries {
            let state = copies.state();
            let command = |random: &mut Rng| (self.command)(state, random);
            let step = generator.next::<M>(&log, state.deadline(), command, self.may_repeat);
            let step = step.map_err(|finding| Failure::new(seed, NO_ENTRIES, finding))?;
            let result = copies.apply(&step);
            log.push(step);
            if let Err(finding) = result {
                return Ok(Exploration { log, finding: Some(finding) });
            }
        }
        Ok(Exploration { log, finding: None })
    }

    /// Returns the log up to the first failed check.
    fn replay(&self, log: &[Step]) -> Option<FailedLog> {
        let mut copies = Copies::new(&self.subject);
        for (position, step) in log.iter().enumerate() {
            if let Err(finding) = copies.apply(step) {
                return Some(FailedLog { log: log[..=position].to_vec(), finding });
            }
        }
        None
    }
}

impl<M: StateMachine> Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("seeds", &self.seeds).finish_non_exhaustive()
    }
}
