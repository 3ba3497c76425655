//! Applies a log to several copies of a state machine, and compares them.

use std::collections::BTreeSet;

use super::effect::{Comparable, Effect, apply, handle_command, handle_deadline, load_snapshot};
use super::failure::{Check, Finding, catch};
use super::log::{self, Step};
use super::upgrade::OldVersion;
use crate::machine::Snapshot;
use crate::secret::Callback;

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
    /// The reference copy, which applies each entry and never loads a snapshot.
    original: M,
    /// The copy that simulates restarts. It applies each entry, and is then replaced by a new
    /// machine that is restored from a snapshot of `original`.
    restarted: M,
    /// The copy that simulates a lagging follower. It applies no entries, and instead loads each
    /// new snapshot of `original` over its existing state.
    lagging: M,
    old: Option<Box<dyn OldVersion<M>>>,
    /// The ids of the requests that have changed the state. A repeated request must not change the
    /// state again.
    effective: BTreeSet<usize>,
}

impl<'a, M: Comparable> Copies<'a, M> {
    pub(super) fn new(subject: &'a Subject<M>) -> Self {
        let original = (subject.machine)();
        let restarted = (subject.machine)();
        let lagging = (subject.machine)();
        let old = subject.old.as_ref().map(|machine| machine());
        Self { subject, original, restarted, lagging, old, effective: BTreeSet::new() }
    }

    pub(super) fn state(&self) -> &M {
        &self.original
    }

    /// Returns the cluster version at which a log starts: that of the old program if there is one,
    /// and otherwise `M`'s.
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

    /// Applies to `restarted` the entry that `original` has just applied, and checks that both
    /// copies agree.
    ///
    /// This also checks that a repeated command does not change the state twice. Before `restarted`
    /// applies the command, it differs from `original` exactly if the command changes the state.
    fn check_determinism(&mut self, step: &Step, effect: &Effect) -> Result<(), Finding> {
        let entry = step.entry_for(Callback::OnDeadline, log::start());
        handle_deadline(&mut self.restarted, &entry)?;
        let mut repetition = Ok(());
        if let Some(request) = step.request.as_ref().filter(|_| self.restarted != self.original)
            && !self.effective.insert(request.id)
        {
            repetition =
                Check::Repetition.compare(("once", &self.restarted), ("twice", &self.original));
        }
        let entry = step.entry_for(Callback::Apply, log::start());
        let other = handle_command(&mut self.restarted, step, &entry)?;
        Check::Determinism.compare(("one copy", &self.original), ("another", &self.restarted))?;
        Check::Determinism.compare(("one copy", effect), ("another", &other))?;
        repetition
    }

    /// Checks that a snapshot of `original` restores the same state in a new machine and in a used
    /// one. Also checks that `earlier`, a snapshot that was taken before the current entry, was not
    /// changed by applying that entry.
    fn check_snapshots(&mut self, earlier: Snapshot) -> Result<(), Finding> {
        let original = ("original", &self.original);
        self.restarted = (self.subject.machine)();
        load_snapshot(&mut self.restarted, self.original.snapshot(), Check::Restore)?;
        Check::Restore.compare(original, ("restored", &self.restarted))?;

        let mut written = (self.subject.machine)();
        load_snapshot(&mut written, earlier, Check::Restore)?;
        Check::Isolation.compare(("when taken", &self.lagging), ("when written", &written))?;

        load_snapshot(&mut self.lagging, self.original.snapshot(), Check::Restore)?;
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
