//! Compacts the database of a stopped server whose state machine keeps its state on disk.

use std::io::{self, ErrorKind};

use super::error::OpenError;
use super::files::Files;
use super::identity::StoredMembers;
use super::names::MemberFiles;
use super::recovery::Found;
use super::salvage::Salvage;
use super::snapshots::{Compacted, NewStore};

/// Compacts the database of the directory's current member. Fails if any of the member's files is corrupt.
pub(crate) fn compact<F: Files>(
    directory: &F,
    new_store: NewStore<F>,
) -> Result<Compacted, OpenError> {
    let mut salvage = Salvage::default();
    let members = StoredMembers::read(directory, &mut salvage)?;
    salvage.require_all()?;
    let Some(identity) = members.identity else {
        return Err(OpenError::Empty(directory.path("")));
    };
    let files = MemberFiles::new(directory, identity.member);
    let snapshots = new_store(&files, identity.machine);
    let found = Found::read_all(&files, &snapshots)?;
    // Leave a corrupt directory untouched, because a backup may still have to salvage its data.
    if let Some(corruption) = members.corruption.or(found.corruption) {
        return Err(io::Error::from(corruption).into());
    }
    let Some(compacted) = snapshots.compact()? else {
        let text =
            "it has no database, and the snapshots of a machine in memory need no compaction";
        return Err(io::Error::new(ErrorKind::Unsupported, text).into());
    };
    Ok(compacted)
}
