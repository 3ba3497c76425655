//! Compares a state machine with its older version.

use super::effect::{Comparable, Effect, apply, load_snapshot};
use super::failure::{Check, Finding};
use super::log::{self, Request, Step};
use crate::machine::{CodecError, Digest, Host, Machine, TextExcerpt, codec};

/// Checks that a command means the same to both versions, unless it waits for the upgrade.
///
/// Decoding alone would not show that, because serde silently drops unknown fields under `tag`, `untagged` and `flatten`.
/// The command therefore passes through the old type and back, as the retry of a request might, and must keep its digest.
pub(super) fn check_command<New: Machine, Old: Machine>(request: &Request) -> Result<(), Finding> {
    if request.command.version > Old::Host::VERSION {
        return Ok(());
    }
    let failed =
        |problem: String| Check::OldCommand.failed(format_args!("{}: {problem}", request.text));
    let digest = |bytes: &[u8]| Digest::of(bytes).map_err(|error| failed(error.to_string()));
    let original = digest(request.bytes())?;

    let from_old = encode_again::<Old>(request.bytes())
        .map_err(|error| failed(format!("the old version cannot decode it: {error}")))?;
    if digest(&from_old)? != original {
        return Err(failed(format!(
            "the old version reads it as {}",
            TextExcerpt::of_command(&from_old)
        )));
    }

    let from_new = encode_again::<New>(&from_old)
        .map_err(|error| failed(format!("the new version cannot decode its old form: {error}")))?;
    // A digest ignores nil, but in a patch that clears a field.
    let is_unchanged = compare::<New>(request.bytes(), &from_new).is_ok();
    if digest(&from_new)? != original || !is_unchanged {
        let command = TextExcerpt::of_command(&from_new);
        return Err(failed(format!("the new version reads its old form as {command}")));
    }
    Ok(())
}

fn compare<M: Machine>(one: &[u8], other: &[u8]) -> Result<(), CodecError> {
    let one: M::Command = codec::decode_command(one)?;
    codec::compare(&one, &codec::decode_command(other)?)
}

fn encode_again<M: Machine>(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let command: M::Command = codec::decode_command(bytes)?;
    let mut encoded = Vec::new();
    codec::append(&command, &mut encoded)?;
    Ok(encoded)
}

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
