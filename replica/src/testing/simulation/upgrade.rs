//! Compares a state machine with its older version.

use super::effect::{Comparable, Effect, apply, load_snapshot};
use super::failure::{Check, Finding};
use super::log::{self, Step};

/// Hides the type of the version before `M`.
pub(super) trait OldVersion<M> {
    fn version(&self) -> u32;

    /// Applies an entry that had this effect on `new`, and exchanges snapshots. `upgraded` is an unused machine.
    fn check(&mut self, step: &Step, effect: &Effect, new: &M, upgraded: M) -> Result<(), Finding>;
}

pub(super) fn old_version<M: Comparable, Old: Comparable>(
    machine: &dyn Fn() -> Old,
) -> Box<dyn OldVersion<M>> {
    Box::new(OldCopies { original: machine(), rolled_back: machine() })
}

struct OldCopies<Old> {
    original: Old,
    /// Loads the snapshots of the new version.
    rolled_back: Old,
}

impl<M: Comparable, Old: Comparable> OldVersion<M> for OldCopies<Old> {
    fn version(&self) -> u32 {
        Old::VERSION
    }

    fn check(
        &mut self,
        step: &Step,
        effect: &Effect,
        new: &M,
        mut upgraded: M,
    ) -> Result<(), Finding> {
        let old_effect = apply(&mut self.original, step, log::start())?;
        Check::Upgrade.compare(("old version", &old_effect), ("new version", effect))?;
        load_snapshot(&mut upgraded, self.original.snapshot(), Check::Upgrade)?;
        Check::Upgrade.compare(("from an old snapshot", &upgraded), ("new version", new))?;
        load_snapshot(&mut self.rolled_back, new.snapshot(), Check::Upgrade)?;
        Check::Upgrade
            .compare(("old version", &self.original), ("from a new snapshot", &self.rolled_back))
    }
}
