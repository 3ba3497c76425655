//! Applies a log to several copies of a state machine, and compares them.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::time::SystemTime;

use super::failure::{Check, Finding, catch};
use super::log::{self, Step};
use super::upgrade::OldVersion;
use crate::machine::{Entry, Snapshot, State, StateMachine, codec};

/// A state machine that can be compared and shown.
pub(super) trait Comparable: StateMachine<Response: Debug> + PartialEq + Debug {}

impl<M: StateMachine<Response: Debug> + PartialEq + Debug> Comparable for M {}

/// The user's code under test.
pub(super) struct Subject<M> {
    pub machine: Factory<M>,
    pub old: Option<Factory<Box<dyn OldVersion<M>>>>,
    pub invariants: Vec<Invariant<M>>,
}

type Factory<T> = Box<dyn Fn() -> T>;
type Invariant<M> = (&'static str, Box<dyn Fn(&M) -> bool>);

pub(super) struct Copies<'a, M> {
    subject: &'a Subject<M>,
    /// Applies each entry, and never loads a snapshot.
    original: M,
    /// Begins each entry as a new machine that has loaded a snapshot.
    restarted: M,
    /// Applies nothing, and loads each snapshot.
    lagging: M,
    old: Option<Box<dyn OldVersion<M>>>,
    /// The requests that have changed the state.
    effective: BTreeSet<usize>,
}

impl<'a, M: Comparable> Copies<'a, M> {
    pub(super) fn new(subject: &'a Subject<M>) -> Self {
        let [original, restarted, lagging] = [(); 3].map(|()| (subject.machine)());
        let old = subject.old.as_ref().map(|machine| machine());
        Self { subject, original, restarted, lagging, old, effective: BTreeSet::new() }
    }

    pub(super) fn state(&self) -> &M {
        &self.original
    }

    /// Returns the lowest version of the copies.
    pub(super) fn version(&self) -> u32 {
        self.old.as_ref().map_or(M::VERSION, |old| old.version())
    }

    pub(super) fn apply(&mut self, step: &Step) -> Result<(), Finding> {
        catch(|| {
            let earlier = self.original.snapshot();
            let effect = apply(&mut self.original, step, log::start())?;
            self.check_determinism(step, &effect)?;
            self.check_snapshots(earlier)?;
            self.old.take_if(|old| old.version() < step.version);
            if let Some(old) = &mut self.old {
                old.check(step, &effect, &self.original, (self.subject.machine)())?;
            }
            self.check_invariants()
        })
    }

    /// Lets a second copy follow the original. On its way, it shows whether the command changes the state.
    fn check_determinism(&mut self, step: &Step, effect: &Effect) -> Result<(), Finding> {
        let entry = step.entry(log::start());
        handle_deadline(&mut self.restarted, &entry)?;
        let mut repetition = Ok(());
        if let Some(request) = step.request.as_ref().filter(|_| self.restarted != self.original) {
            if !self.effective.insert(request.id) {
                repetition =
                    Check::Repetition.compare(("once", &self.restarted), ("twice", &self.original));
            }
        }
        let other = handle_command(&mut self.restarted, step, &entry)?;
        Check::Determinism.compare(("one copy", &self.original), ("another", &self.restarted))?;
        Check::Determinism.compare(("one copy", effect), ("another", &other))?;
        repetition
    }

    /// Loads a snapshot of the original into the other copies. `earlier` was taken before the entry.
    fn check_snapshots(&mut self, earlier: Snapshot) -> Result<(), Finding> {
        let original = ("original", &self.original);
        self.restarted = (self.subject.machine)();
        restore(&mut self.restarted, self.original.snapshot(), Check::Restore)?;
        Check::Restore.compare(original, ("restored", &self.restarted))?;

        let mut written = (self.subject.machine)();
        restore(&mut written, earlier, Check::Restore)?;
        Check::Isolation.compare(("when taken", &self.lagging), ("when written", &written))?;

        restore(&mut self.lagging, self.original.snapshot(), Check::Restore)?;
        Check::RestoreIntoUsed.compare(original, ("restored", &self.lagging))
    }

    fn check_invariants(&self) -> Result<(), Finding> {
        match self.subject.invariants.iter().find(|(_, holds)| !holds(&self.original)) {
            Some((name, _)) => {
                Err(Check::Invariant(name).failed(format_args!("{:#?}", self.original)))
            }
            None => Ok(()),
        }
    }
}

/// The results of an entry, apart from the state.
#[derive(Debug, PartialEq)]
pub(super) struct Effect {
    response: Option<Response>,
    deadline: Option<SystemTime>,
}

/// Compares by the encoding, as the servers do.
struct Response {
    bytes: Vec<u8>,
    text: String,
}

impl PartialEq for Response {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Applies an entry of a log that begins at `start`, as a server does.
pub(super) fn apply(
    machine: &mut impl Comparable,
    step: &Step,
    start: SystemTime,
) -> Result<Effect, Finding> {
    let entry = step.entry(start);
    handle_deadline(machine, &entry)?;
    handle_command(machine, step, &entry)
}

fn handle_deadline<M: Comparable>(machine: &mut M, entry: &Entry) -> Result<(), Finding> {
    let is_due = |machine: &M| machine.deadline().is_some_and(|time| time <= entry.time);
    if is_due(machine) {
        machine.on_deadline(&Entry { seed: !entry.seed, ..*entry });
        if is_due(machine) {
            return Err(Check::Deadline.failed(format_args!("{entry:?}\n{machine:#?}")));
        }
    }
    Ok(())
}

fn handle_command<M: Comparable>(
    machine: &mut M,
    step: &Step,
    entry: &Entry,
) -> Result<Effect, Finding> {
    let Some(command) = step.request.as_ref().and_then(|it| it.command.commands().next()) else {
        return Ok(Effect { response: None, deadline: machine.deadline() });
    };
    let command =
        codec::decode_command(command).map_err(|error| Check::RequiredVersion.failed(error))?;
    let response = machine.apply(command, entry);
    let text = format!("{response:?}");
    let invalid = |error| Check::Encoding.failed(format_args!("{text}: {error}"));
    let mut bytes = Vec::new();
    codec::encode_response(&response, &mut bytes).map_err(invalid)?;
    codec::decode_response::<M::Response>(&bytes).map_err(invalid)?;
    Ok(Effect { response: Some(Response { bytes, text }), deadline: machine.deadline() })
}

/// Writes a snapshot, and loads it. An error fails the given check.
pub(super) fn restore(
    machine: &mut impl State,
    snapshot: Snapshot,
    check: Check,
) -> Result<(), Finding> {
    let mut file = Vec::new();
    let result = snapshot.write_to(&mut file).and_then(|_| machine.restore(&mut &file[..]));
    result.map_err(|error| check.failed(format_args!("the snapshot cannot be restored: {error}")))
}
