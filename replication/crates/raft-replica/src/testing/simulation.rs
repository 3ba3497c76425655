//! Finds bugs in a user's state machine by applying random logs to it.
//!
//! This simulation needs no cluster, because a state machine sees nothing but entries and
//! snapshots, whatever faults the servers suffer. It therefore generates logs directly, and takes a
//! snapshot after each entry. This is faster than simulating a cluster, and a failing log can be
//! shrunk to a few entries.

mod clock;
mod copies;
mod difference;
mod effect;
mod extremes;
mod failure;
mod generator;
mod log;
mod proposer;
mod shrinking;
#[cfg(test)]
mod tests;
mod upgrade;

use std::fmt::{self, Debug};
use std::ops::Range;

use fastrand::Rng;

use self::copies::{Copies, Subject};
use self::extremes::Extremes;
pub use self::failure::Failure;
use self::failure::{Finding, catch};
use self::generator::Generator;
use self::log::{NO_ENTRIES, Step, final_version};
use self::proposer::Proposer;
use self::shrinking::{FailedLog, reproduce};
use crate::machine::StateMachine;

/// Applies random commands to several copies of a state machine, and compares them after each
/// entry.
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
/// #     fn apply(&mut self, add: u64, _: &Entry) -> u64 { self.0 = self.0.saturating_add(add); self.0 }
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
/// - all copies agree on their states, responses and deadlines;
/// - a snapshot restores the whole state, into a new machine and into a used one;
/// - `on_deadline` handles everything that is due;
/// - a log has the same effect a second later, which finds [some uses of the wall
///   clock](Self#the-wall-clock);
/// - commands and responses survive encoding, and each command then looks the same in `Debug`;
/// - nothing panics.
///
/// It compares states with `PartialEq`, so the order of a `HashMap` matters only if your code
/// depends on it. Between two entries, up to an hour passes, or the time until the next deadline. A
/// [`Failure`] is shrunk to a few commands.
///
/// # The wall clock
///
/// `apply` must not read the wall clock, but the simulation can detect that only in part. A library
/// cannot set the clock, so the simulation waits for one second, and then replays some logs. That
/// reveals a clock reading that ends up in the state or in a response, even if it is rounded to
/// whole seconds. It reveals a comparison such as `lease_end <= SystemTime::now()` only if a lease
/// happens to end within that second, which is unlikely for long leases. To be safe, forbid the
/// clocks with clippy's `disallowed-methods`.
///
/// # Extreme variants
///
/// One command that makes `apply` panic stops all servers, and clients send values that your
/// generator does not. The simulation therefore replays each log with *extreme variants* of its
/// commands, and reports the shortest ones that panic. A variant differs from a generated command
/// in one value:
///
/// | value | becomes |
/// |---|---|
/// | a number | zero, one, minus one, or a limit of its type. Floats stay finite |
/// | a string or bytes | empty, long, not ASCII, or an extreme number |
/// | a sequence | empty, or one or 300 elements long |
/// | a map | empty, or a single entry with an extreme key |
/// | an `Option` | `None`, or `Some` with one of the above |
///
/// If your program refuses bad values before it proposes them, pass that function to
/// [`check`](Self::check). Your invariants need not hold for variants. If the test hangs or runs
/// out of memory, a variant probably reached a loop or an allocation without a limit, which would
/// stop the servers too.
#[must_use = "a simulation does nothing until you call `run`"]
pub struct Simulation<M: StateMachine> {
    subject: Subject<M>,
    command: Box<NewCommand<M, M::Command>>,
    proposer: Proposer<M>,
    seeds: Range<u64>,
    entries: usize,
}

type NewCommand<M, C> = dyn Fn(&M, &mut Rng) -> C;

/// A generated log, and the check that it failed, if any. The log ends at the entry that failed the
/// check.
struct Exploration {
    log: Vec<Step>,
    finding: Option<Finding>,
}

impl<M: StateMachine<Command: Debug, Response: Debug> + PartialEq + Debug> Simulation<M> {
    /// Returns a simulation. `machine` returns the initial state, and `command` generates a random
    /// command for the current state.
    ///
    /// Draw keys and client names from a small set, so that the commands often interact with each
    /// other.
    pub fn new(
        machine: impl Fn() -> M + 'static,
        command: impl Fn(&M, &mut Rng) -> M::Command + 'static,
    ) -> Self {
        let subject = Subject { machine: Box::new(machine), old: None, invariants: Vec::new() };
        Self {
            subject,
            command: Box::new(command),
            proposer: Proposer::new(),
            seeds: 0..200,
            entries: 50,
        }
    }

    /// Adds a condition that must hold after each entry.
    pub fn invariant(mut self, name: &'static str, holds: impl Fn(&M) -> bool + 'static) -> Self {
        self.subject.invariants.push((name, Box::new(holds)));
        self
    }

    /// Skips the [extreme variants](Self#extreme-variants) that your program refuses before it
    /// proposes them.
    ///
    /// The generated commands themselves are always applied. For a service, `raft_service::testing`
    /// passes its `check`.
    pub fn check(mut self, check: impl Fn(&M::Command) -> Result<(), String> + 'static) -> Self {
        self.proposer.check = Box::new(check);
        self
    }

    /// Repeats the selected commands, like a client that retries after a timeout. The simulation
    /// fails if a repeated command changes the state a second time.
    ///
    /// Commands with a [request id](crate::Replica::propose_once) need no such check: `apply` sees
    /// them only once.
    ///
    /// The repetition comes within ten seconds. A few other commands may come before it.
    pub fn repeat(mut self, select: fn(&M::Command) -> bool) -> Self {
        self.proposer.may_repeat = select;
        self
    }

    /// Adds a copy of the state machine that runs an older version, as during a rolling upgrade.
    /// That copy takes part until the first command that [requires](StateMachine::required_version)
    /// a later version.
    ///
    /// Until then, both versions must respond alike, and get the same state from each other's
    /// snapshots. Each command that requires no later version must mean the same to both, including
    /// its [extreme variants](Self#extreme-variants). That enforces the rules for a new field: it
    /// is an `Option`, it raises `VERSION`, and `Some` requires that version.
    ///
    /// If the new `VERSION` is higher, your generator must make a command that requires it.
    /// Otherwise the simulation fails, because it would never run the code that waits for
    /// [`Entry::version`](crate::Entry::version).
    pub fn upgrade_from<Old>(mut self, machine: impl Fn() -> Old + 'static) -> Self
    where
        Old: StateMachine<Response: Debug> + PartialEq + Debug,
    {
        self.subject.old = Some(Box::new(move || upgrade::old_version(&machine)));
        self.proposer.upgrade_from::<Old>();
        self
    }

    /// Sets the seeds. Each seed generates one random log. The default is `0..200`.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets how many entries each log contains. The default is 50.
    pub fn entries(mut self, count: usize) -> Self {
        self.entries = count;
        self
    }

    /// Runs the simulation. It takes at least a second, since it replays the logs after the wall
    /// clock advances.
    ///
    /// # Errors
    ///
    /// Returns the first failed check.
    pub fn run(&self) -> Result<(), Failure> {
        let extremes = Extremes {
            admit: &|command| self.proposer.admit(command),
            replay: &|log| self.replay_alone(log),
        };
        let mut samples = Vec::new();
        let mut unrepeatable = None;
        let mut version = 0;
        for seed in self.seeds.clone() {
            let Exploration { log, finding } = self.explore(seed)?;
            if let Some(finding) = finding {
                if reproduce(&log, finding.check, |log| self.replay(log)).is_some() {
                    return Err(FailedLog { log, finding }.shrink(seed, |log| self.replay(log)));
                }
                // The failure cannot be reproduced. The state machine may read the wall clock in
                // whole seconds, and a second may have ended between two copies. `clock::check`
                // below can reproduce and shrink such a failure, so keep this one only as a
                // fallback.
                unrepeatable.get_or_insert(Failure::new(seed, &log, finding));
            } else {
                extremes.search(seed, &log)?;
            }
            version = version.max(final_version(&log));
            if samples.len() < clock::MAX_SAMPLES
                && let Some(sample) = clock::Sample::new(seed, log)
            {
                samples.push(sample);
            }
        }
        clock::check(&self.subject.machine, samples)?;
        if let Some(failure) = unrepeatable {
            return Err(failure);
        }
        let result = self.proposer.check_version_rose(version);
        result.map_err(|finding| Failure::new(self.seeds.start, NO_ENTRIES, finding))
    }

    /// Generates and checks a log, and stops at the first failed check. Returns an error only if a
    /// generated command is itself invalid, for example because it cannot be encoded.
    fn explore(&self, seed: u64) -> Result<Exploration, Failure> {
        let mut copies = Copies::new(&self.subject);
        let mut generator = Generator::new(seed, copies.version(), self.entries);
        let mut log = Vec::new();
        while log.len() < self.entries {
            let state = copies.state();
            let command = |random: &mut Rng| (self.command)(state, random);
            let step = generator.next::<M>(&log, state.deadline(), command, &self.proposer);
            let step = step.map_err(|finding| Failure::new(seed, NO_ENTRIES, finding))?;
            let result = copies.apply(&step);
            log.push(step);
            if let Err(finding) = result {
                return Ok(Exploration { log, finding: Some(finding) });
            }
        }
        Ok(Exploration { log, finding: None })
    }

    /// Replays a log with all checks. If a check fails, returns the log up to and including the
    /// failing entry.
    fn replay(&self, log: &[Step]) -> Option<FailedLog> {
        let mut copies = Copies::new(&self.subject);
        for (position, step) in log.iter().enumerate() {
            if let Err(finding) = copies.apply(step) {
                return Some(FailedLog { log: log[..=position].to_vec(), finding });
            }
        }
        None
    }

    /// Replays a log on a single copy, without comparisons or invariants. If an entry fails, for
    /// example with a panic, returns the log up to and including that entry.
    fn replay_alone(&self, log: &[Step]) -> Option<FailedLog> {
        let mut machine = (self.subject.machine)();
        for (position, step) in log.iter().enumerate() {
            if let Err(finding) = catch(|| effect::apply(&mut machine, step, log::start())) {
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
