//! Finds bugs in a user's `DiskMachine` by applying random logs to it.

mod copy;
#[cfg(test)]
mod tests;

use std::fmt::{self, Debug};
use std::ops::Range;

use fastrand::Rng;
use redb::ReadTransaction;

use self::copy::{DiskCopy, Program};
use super::simulation::effect::Effect;
use super::simulation::extremes::Extremes;
use super::simulation::failure::{Check, Failure, Finding, catch};
use super::simulation::generator::Generator;
use super::simulation::log::{NO_ENTRIES, Step, final_version};
use super::simulation::proposer::Proposer;
use super::simulation::shrinking::FailedLog;
use crate::disk::{DiskMachine, OnDisk};

/// The most entries in one transaction.
const MAX_BATCH: usize = 8;

/// Applies random commands to two copies of a [`DiskMachine`], with the real database on a simulated disk.
///
/// One copy uses one transaction for each entry. The other copy groups entries at random, takes checkpoints, and often
/// returns to the last checkpoint, as a server does after a crash.
///
/// ```
/// use raft_replica::OnDisk;
/// use raft_replica::redb::{ReadableTableMetadata, TableDefinition};
/// use raft_replica::testing::DiskSimulation;
/// # use raft_replica::redb::{self, WriteTransaction};
/// # use raft_replica::{DiskMachine, Entry};
///
/// const SEEN: TableDefinition<u8, ()> = TableDefinition::new("seen");
/// # struct Seen;
/// # impl DiskMachine for Seen {
/// #     type Command = u8;
/// #     type Response = bool;
/// #     fn apply(tx: &WriteTransaction, key: u8, _: &Entry) -> Result<bool, redb::Error> {
/// #         Ok(tx.open_table(SEEN)?.insert(key, ())?.is_some())
/// #     }
/// # }
///
/// DiskSimulation::new(OnDisk::<Seen>::new().table(SEEN), |_tx, random| random.u8(..10))
///     .invariant("there are few keys", |tx| Ok(tx.open_table(SEEN)?.len()? <= 10))
/// #   .seeds(0..2)
///     .run()?;
/// # Ok::<(), raft_replica::testing::Failure>(())
/// ```
///
/// It always checks that:
///
/// - both copies agree on their responses and deadlines, and on the rows in the [declared tables](OnDisk::table);
/// - `on_deadline` handles everything that is due;
/// - commands and responses survive encoding, and nothing fails or panics;
/// - no [extreme variant](crate::testing::Simulation#extreme-variants) of a command fails or panics.
///
/// Unlike a [`Simulation`](crate::testing::Simulation), it does not wait for the wall clock to advance, so
/// it can miss a clock that is read in whole seconds, or only compared. A [`Failure`] is shrunk to
/// a few commands.
#[must_use = "a simulation does nothing until you call `run`"]
pub struct DiskSimulation<D: DiskMachine> {
    machine: OnDisk<D>,
    old: Option<Box<dyn Program>>,
    command: Box<NewCommand<D::Command>>,
    proposer: Proposer<OnDisk<D>>,
    invariants: Vec<(&'static str, Box<Invariant>)>,
    seeds: Range<u64>,
    entries: usize,
}

type NewCommand<C> = dyn Fn(&ReadTransaction, &mut Rng) -> C;
type Invariant = dyn Fn(&ReadTransaction) -> Result<bool, redb::Error>;

/// The result of an entry on the reference copy, which applies each entry in its own transaction. The other copies must
/// get the same result.
struct Expected {
    effect: Effect,
    rows: Vec<String>,
}

impl<D: DiskMachine<Command: Debug, Response: Debug>> DiskSimulation<D> {
    /// Returns a simulation. `command` returns a random command for a state.
    ///
    /// Draw keys and client names from a small set, so that the commands often interact with each other.
    pub fn new(
        machine: OnDisk<D>,
        command: impl Fn(&ReadTransaction, &mut Rng) -> D::Command + 'static,
    ) -> Self {
        Self {
            machine,
            old: None,
            command: Box::new(command),
            proposer: Proposer::new(),
            invariants: Vec::new(),
            seeds: 0..50,
            entries: 50,
        }
    }

    /// Adds a condition that must hold after each entry.
    pub fn invariant(
        mut self,
        name: &'static str,
        holds: impl Fn(&ReadTransaction) -> Result<bool, redb::Error> + 'static,
    ) -> Self {
        self.invariants.push((name, Box::new(holds)));
        self
    }

    /// Skips the extreme variants that your program refuses, as [`Simulation::check`](crate::testing::Simulation::check) does.
    pub fn check(mut self, check: impl Fn(&D::Command) -> Result<(), String> + 'static) -> Self {
        self.proposer.check = Box::new(check);
        self
    }

    /// Adds a copy that alternates between an older version and this one, as in upgrades and rollbacks. That copy takes
    /// part until the first command that [requires](DiskMachine::required_version) a later version.
    ///
    /// Until then, both versions must respond alike, open each other's database, and write the same rows. Commands are
    /// checked as by [`Simulation::upgrade_from`](crate::testing::Simulation::upgrade_from), and your generator must
    /// likewise make one that requires the new `VERSION`.
    pub fn upgrade_from<Old: DiskMachine<Response: Debug>>(mut self, machine: OnDisk<Old>) -> Self {
        self.old = Some(Box::new(machine));
        self.proposer.upgrade_from::<OnDisk<Old>>();
        self
    }

    /// Sets the seeds. Each seed generates one random log. The default is `0..50`.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets how many entries each log contains. The default is 50.
    pub fn entries(mut self, count: usize) -> Self {
        self.entries = count;
        self
    }

    /// Runs the simulation.
    ///
    /// # Errors
    ///
    /// Returns the first failed check.
    pub fn run(&self) -> Result<(), Failure> {
        let extremes = Extremes {
            admit: &|command| self.proposer.admit(command),
            replay: &|log| self.replay_alone(log),
        };
        let mut version = 0;
        for seed in self.seeds.clone() {
            let shrink =
                |failed: FailedLog| failed.shrink(seed, |log| self.replay(seed, log).err());
            let log = self.explore(seed).map_err(shrink)?;
            extremes.search(seed, &log)?;
            version = version.max(final_version(&log));
        }
        let result = self.proposer.check_version_rose(version);
        result.map_err(|finding| Failure::new(self.seeds.start, NO_ENTRIES, finding))
    }

    /// Generates a log, and checks it.
    fn explore(&self, seed: u64) -> Result<Vec<Step>, FailedLog> {
        let version = self.old.as_ref().map_or(D::VERSION, |old| old.version());
        let mut generator = Generator::new(seed, version, self.entries);
        let mut copy = DiskCopy::new(&self.machine);
        let mut log = Vec::new();
        let mut expected: Vec<Expected> = Vec::new();
        while log.len() < self.entries {
            let deadline = expected.last().and_then(|last| last.effect.deadline);
            let command = |random: &mut Rng| copy.read(|tx| (self.command)(tx, random));
            let step = generator.next::<OnDisk<D>>(&log, deadline, command, &self.proposer);
            log.push(step.map_err(|finding| FailedLog { log: Vec::new(), finding })?);
            expected.push(self.apply_last(&mut copy, &log)?);
        }
        self.compare(seed, &log, &expected)?;
        self.compare_versions(seed, &log, &expected)?;
        Ok(log)
    }

    fn replay(&self, seed: u64, log: &[Step]) -> Result<(), FailedLog> {
        let mut copy = DiskCopy::new(&self.machine);
        let mut expected = Vec::new();
        for length in 1..=log.len() {
            expected.push(self.apply_last(&mut copy, &log[..length])?);
        }
        self.compare(seed, log, &expected)?;
        self.compare_versions(seed, log, &expected)
    }

    /// Replays a log on a single copy, without comparisons or invariants. If an entry fails, for example with a panic,
    /// returns the log up to and including that entry.
    fn replay_alone(&self, log: &[Step]) -> Option<FailedLog> {
        let mut copy = DiskCopy::new(&self.machine);
        let finding = catch(|| copy.apply(log)).err()?;
        Some(FailedLog { log: log.iter().take(copy.applied() + 1).cloned().collect(), finding })
    }

    /// Applies the last entry of `log` to the reference copy, which has applied all earlier ones, and checks the
    /// invariants.
    fn apply_last(&self, copy: &mut DiskCopy, log: &[Step]) -> Result<Expected, FailedLog> {
        check(log, || {
            let effect = copy.apply(&log[log.len() - 1..])?.remove(0);
            let rows = copy.rows()?;
            for (name, holds) in &self.invariants {
                let holds = copy.read(holds).map_err(|error| Check::Database.failed(error))?;
                if !holds {
                    return Err(Check::Invariant(name).failed(rows.join("\n")));
                }
            }
            Ok(Expected { effect, rows })
        })
    }

    /// Applies the log to a second copy, with random transaction sizes, checkpoints and restarts. Checks that the
    /// results match `expected`, which holds those of the reference copy.
    fn compare(&self, seed: u64, log: &[Step], expected: &[Expected]) -> Result<(), FailedLog> {
        let mut random = Rng::with_seed(!seed);
        let mut copy = DiskCopy::new(&self.machine);
        while copy.applied() < log.len() {
            let start = copy.applied();
            let end = log.len().min(start + random.usize(1..=MAX_BATCH));
            check(&log[..end], || {
                let effects = copy.apply(&log[start..end])?;
                for (effect, expected) in effects.iter().zip(&expected[start..]) {
                    Check::Batching.compare(("one copy", &expected.effect), ("another", effect))?;
                }
                let rows = copy.rows()?;
                Check::Batching.compare(("one copy", &expected[end - 1].rows), ("another", &rows))
            })?;
            match random.u8(..5) {
                0 | 1 => copy.checkpoint(),
                2 => copy.restart(),
                _ => {}
            }
        }
        Ok(())
    }

    /// Applies the log to a copy that switches between the old and the new program after each transaction, and checks
    /// that the results match `expected`. Stops before the first entry that requires the new version.
    fn compare_versions(
        &self,
        seed: u64,
        log: &[Step],
        expected: &[Expected],
    ) -> Result<(), FailedLog> {
        let Some(old) = self.old.as_deref() else { return Ok(()) };
        let before_rise = log.partition_point(|step| step.version <= old.version());
        let mut random = Rng::with_seed(!seed);
        let mut copy = DiskCopy::new(old);
        let mut runs_old_version = true;
        while copy.applied() < before_rise {
            let start = copy.applied();
            let end = before_rise.min(start + random.usize(1..=MAX_BATCH));
            check(&log[..end], || {
                let effects = copy.apply(&log[start..end])?;
                for (effect, expected) in effects.iter().zip(&expected[start..]) {
                    Check::Upgrade
                        .compare(("both versions", effect), ("new version", &expected.effect))?;
                }
                if !runs_old_version {
                    return copy.deploy(old);
                }
                copy.deploy(&self.machine)?;
                let rows = copy.rows()?;
                Check::Upgrade
                    .compare(("both versions", &rows), ("new version", &expected[end - 1].rows))
            })?;
            runs_old_version = !runs_old_version;
        }
        Ok(())
    }
}

/// Runs a check that concerns the last entries of `log`. If the check fails or panics, returns the log with the
/// finding.
fn check<R>(log: &[Step], run: impl FnOnce() -> Result<R, Finding>) -> Result<R, FailedLog> {
    catch(run).map_err(|finding| FailedLog { log: log.to_vec(), finding })
}

impl<D: DiskMachine> Debug for DiskSimulation<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskSimulation").field("seeds", &self.seeds).finish_non_exhaustive()
    }
}
