//! The simulation finds and shrinks the typical mistakes, and passes correct state machines.

mod changes;
mod encoding;
mod poison;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::failure::Check;
use super::*;
use crate::machine::{Entry, Snapshot, State};

const LEASE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Bug {
    HashOrder,
    StoredClock,
    StoredSeconds,
    ComparedClock,
    ForgottenField,
    NoRequestIds,
    ExpiresOnlyOne,
    Panics,
    ChangesOldCommand,
    UsesNewFieldEarly,
}

/// A service with leases, and at most one bug.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Leases<const VERSION: u32> {
    bug: Option<Bug>,
    ends: HashMap<u8, SystemTime>,
    requests: BTreeSet<u64>,
    #[serde(skip)]
    evictions: u64,
    /// Only version 1 uses this.
    grants: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Grant { key: u8, request: u64 },
    IsHeld(u8),
    Evict,
    Clear,
}

#[expect(clippy::disallowed_methods, reason = "this is the mistake to find")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

impl<const VERSION: u32> Leases<VERSION> {
    fn with(bug: Option<Bug>) -> impl Fn() -> Self {
        move || Self { bug, ..Self::default() }
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn grant(&mut self, key: u8, entry: &Entry) {
        let start = match self.bug {
            Some(Bug::StoredClock) => wall_clock(),
            Some(Bug::StoredSeconds) => {
                let seconds =
                    wall_clock().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
                SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
            }
            Some(Bug::ChangesOldCommand) if VERSION == 1 => entry.time + LEASE,
            _ => entry.time,
        };
        self.ends.insert(key, start + LEASE);
        self.grants +=
            u64::from(if self.has(Bug::UsesNewFieldEarly) { VERSION } else { entry.version });
    }

    fn evict(&mut self) {
        let mut keys = self.ends.keys().copied();
        if let Some(key) = if self.has(Bug::HashOrder) { keys.next() } else { keys.min() } {
            assert!(!self.has(Bug::Panics), "key {key} is in use");
            self.ends.remove(&key);
            self.evictions += u64::from(self.has(Bug::ForgottenField));
        }
    }
}

impl<const VERSION: u32> StateMachine for Leases<VERSION> {
    type Command = Command;
    type Response = bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Command, entry: &Entry) -> bool {
        match command {
            Command::Grant { key, request } => {
                if self.requests.insert(request) || self.has(Bug::NoRequestIds) {
                    self.grant(key, entry);
                }
            }
            Command::IsHeld(key) => {
                let now = if self.has(Bug::ComparedClock) { wall_clock() } else { entry.time };
                return self.ends.get(&key).is_some_and(|end| *end > now);
            }
            Command::Evict => self.evict(),
            Command::Clear => self.ends.clear(),
        }
        true
    }

    fn required_version(command: &Command) -> u32 {
        matches!(command, Command::Clear).into()
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.ends.values().min().copied()
    }

    fn on_deadline(&mut self, entry: &Entry) {
        let until = self.deadline().filter(|_| self.has(Bug::ExpiresOnlyOne)).unwrap_or(entry.time);
        self.ends.retain(|_, end| *end > until);
    }
}

fn leases(bug: Option<Bug>) -> Simulation<Leases<1>> {
    let simulation = Simulation::new(Leases::with(bug), |_, random| match random.u8(..16) {
        0 => Command::Clear,
        1 | 2 => Command::Evict,
        3..9 => Command::IsHeld(random.u8(..4)),
        _ => Command::Grant { key: random.u8(..4), request: random.u64(..) },
    });
    simulation.repeat(|command| matches!(command, Command::Grant { .. }))
}

fn upgrade(bug: Option<Bug>) -> Simulation<Leases<1>> {
    leases(bug).upgrade_from(Leases::<0>::with(bug))
}

#[track_caller]
fn assert_finds(result: Result<(), Failure>, check: Check, max_entries: usize, details: &str) {
    let failure = result.unwrap_err();
    println!("{failure}");
    assert_eq!(failure.check, check.to_string());
    assert!(failure.entries.len() <= max_entries && failure.details.contains(details));
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_correct_machine_with_a_hash_map_passes() {
    upgrade(None).invariant("there are four keys", |it| it.ends.len() <= 4).run().unwrap();
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn finds_each_bug_and_shrinks_its_log() {
    let lost_field = "- original\n+ restored\n- Leases > evictions: 1\n+ Leases > evictions: 0";
    for (bug, check, max_entries, details) in [
        (Bug::HashOrder, Check::Determinism, 4, "Leases > ends > "),
        (Bug::ComparedClock, Check::Clock, 3, "response: Some > false"),
        (Bug::ForgottenField, Check::Restore, 2, lost_field),
        (Bug::NoRequestIds, Check::Repetition, 2, "+ Leases > grants: 2"),
        (Bug::ExpiresOnlyOne, Check::Deadline, 3, "ends"),
        (Bug::Panics, Check::Panic, 2, "is in use"),
    ] {
        assert_finds(leases(Some(bug)).run(), check, max_entries, details);
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn finds_a_clock_whose_time_is_stored() {
    for bug in [Bug::StoredClock, Bug::StoredSeconds] {
        let failure = leases(Some(bug)).run().unwrap_err();
        assert!(failure.check.contains("clock") && failure.entries.len() == 1, "{failure}");
    }
}

#[test]
fn finds_a_new_version_that_changes_an_old_command_or_uses_a_new_field_early() {
    assert_finds(upgrade(Some(Bug::ChangesOldCommand)).run(), Check::Upgrade, 1, "deadline");
    assert_finds(upgrade(Some(Bug::UsesNewFieldEarly)).run(), Check::Upgrade, 1, "grants: 1");
}

#[test]
fn an_upgrade_fails_if_no_generated_command_raises_the_version() {
    let only_old_commands = |_: &Leases<1>, _: &mut Rng| Command::Evict;
    let simulation = Simulation::new(Leases::with(None), only_old_commands).seeds(0..3);
    let result = simulation.upgrade_from(Leases::<0>::with(None)).run();
    assert_finds(result, Check::VersionStays, 0, "rises from 0 to 1");
}

#[test]
fn finds_a_command_that_requires_more_than_its_own_program() {
    let simulation = Simulation::new(Leases::<0>::default, |_, _| Command::Clear);
    assert_finds(simulation.run(), Check::RequiredVersion, 0, "Clear requires version 1");
}

#[test]
fn finds_a_broken_invariant() {
    let simulation = leases(None).invariant("a key is free", |it| it.ends.len() < 4);
    assert_finds(simulation.run(), Check::Invariant("a key is free"), 4, "ends");
}

/// A map whose `restore` does not remove keys.
#[derive(Debug, Default, PartialEq)]
struct Merging(BTreeMap<u8, u8>);

impl StateMachine for Merging {
    type Command = (u8, Option<u8>);
    type Response = Option<u8>;

    fn apply(&mut self, (key, value): Self::Command, _: &Entry) -> Option<u8> {
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        }
    }
}

impl State for Merging {
    fn snapshot(&self) -> Snapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let mut map = BTreeMap::new();
        map.restore(file)?;
        self.0.append(&mut map);
        Ok(())
    }
}

#[test]
fn finds_a_restore_that_merges() {
    let simulation = Simulation::new(Merging::default, |_, random| {
        (random.u8(..20), random.bool().then_some(7))
    });
    assert_finds(simulation.run(), Check::RestoreIntoUsed, 2, ": 7");
}

/// A counter whose clones share their value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sharing(Arc<AtomicU64>);

impl PartialEq for Sharing {
    fn eq(&self, other: &Self) -> bool {
        self.0.load(Ordering::Relaxed) == other.0.load(Ordering::Relaxed)
    }
}

impl StateMachine for Sharing {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, (): (), _: &Entry) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

#[test]
fn finds_clones_that_share_their_state() {
    let simulation = Simulation::new(Sharing::default, |_, _| ());
    assert_finds(simulation.run(), Check::Isolation, 1, "+ Sharing > 1");
}
