//! Compares a state machine with its older version.

use super::effect::{Comparable, Effect, apply, load_snapshot};
use super::failure::{Check, Finding};
use super::log::{self, Request, Step};
use crate::machine::{CodecError, Digest, StateMachine, TextExcerpt, codec};

/// Checks that a command means the same to the old and the new version. A command that requires the
/// new version is exempt, because no old server will ever apply it.
///
/// It is not enough that the old version can decode the command, because serde silently drops
/// unknown fields under `tag`, `untagged` and `flatten`. So the command is decoded and encoded
/// again, first by the old version and then by the new one, as might happen when a request is
/// retried. Its digest must stay the same throughout.
pub(super) fn check_command<New: StateMachine, Old: StateMachine>(
    request: &Request,
) -> Result<(), Finding> {
    if request.command.version > Old::VERSION {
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
    // Compare the decoded commands as well, because a digest ignores nil values. Nil can carry
    // meaning, for example in a patch where it says to clear a field.
    let is_unchanged = compare::<New>(request.bytes(), &from_new).is_ok();
    if digest(&from_new)? != original || !is_unchanged {
        let command = TextExcerpt::of_command(&from_new);
        return Err(failed(format!("the new version reads its old form as {command}")));
    }
    Ok(())
}

fn compare<M: StateMachine>(one: &[u8], other: &[u8]) -> Result<(), CodecError> {
    let one: M::Command = codec::decode_command(one)?;
    codec::compare(&one, &codec::decode_command(other)?)
}

fn encode_again<M: StateMachine>(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let command: M::Command = codec::decode_command(bytes)?;
    let mut encoded = Vec::new();
    codec::append(&command, &mut encoded)?;
    Ok(encoded)
}

/// The previous version of the state machine `M`, with its type erased.
pub(super) trait OldVersion<M> {
    fn version(&self) -> u32;

    /// Applies `step` to the old version, and checks that it has the same `effect` as it had on
    /// `new`. Then checks that each version can load the other's snapshot. `upgraded` must be a
    /// fresh machine, into which the old version's snapshot is loaded.
    fn check(&mut self, step: &Step, effect: &Effect, new: &M, upgraded: M) -> Result<(), Finding>;
}

pub(super) fn old_version<M: Comparable, Old: Comparable>(
    machine: &dyn Fn() -> Old,
) -> Box<dyn OldVersion<M>> {
    Box::new(OldCopies { original: machine(), rolled_back: machine() })
}

struct OldCopies<Old> {
    original: Old,
    /// A second copy of the old version. It loads the snapshots of the new version, as a server
    /// does after a rollback.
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
