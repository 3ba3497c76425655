//! Compacts the database of a server that does not run.
//!
//! The compaction works in place, because it is needed most when the disk has no space for a second database.
//!
//! # Invariant
//!
//! **The file always has the same checkpoint.** redb moves rows between pages in ordinary commits, which the volume makes
//! atomic. Only blocks that the last durable commit does not reach are freed, so a crash loses only some of the progress.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::error::{OpenError, is_shortage};
use super::files::Files;
use super::identity::StoredMembers;
use super::names::{MemberFiles, Name};
use super::recovery::Found;
use super::salvage::Salvage;
use crate::disk::adapter;
use crate::disk::tree::PageMap;
use crate::disk::volume::Volume;

/// The result of [`compact_directory`](crate::backup::compact_directory).
///
/// The sizes leave out the holes of the file, as `du` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// The size of the database before the compaction, in bytes.
    pub bytes_before: u64,
    /// Its size afterwards.
    pub bytes_after: u64,
}

/// Packs the rows of the directory's database into as few pages as possible, and frees all other space of its file.
pub(crate) fn compact(directory: &impl Files) -> Result<Compacted, OpenError> {
    let mut salvage = Salvage::default();
    let members = StoredMembers::read(directory, &mut salvage)?;
    salvage.require_all()?;
    let Some(identity) = members.identity else {
        return Err(OpenError::Empty(directory.path("")));
    };
    let files = MemberFiles::new(directory, identity.member);
    let found = Found::read_all(&files)?;
    // A backup may have to salvage such a directory, so it stays as it is.
    if let Some(corruption) = members.corruption.or(found.corruption) {
        return Err(io::Error::from(corruption).into());
    }
    let Some(database) = found.database else {
        let text =
            "it has no database, and the snapshots of a machine in memory need no compaction";
        return Err(io::Error::new(ErrorKind::Unsupported, text).into());
    };
    Ok(compact_database(&files, Name::Database(database.origin))?)
}

fn compact_database(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Compacted> {
    let volume = open_durably(files, name)?;
    let bytes_before = volume.allocated_size()?;
    // This makes room for the packed pages.
    free_unused_blocks(&volume)?;
    let packed = adapter::compact(&volume);

    // After a failure, this frees the blocks that the last attempt has written. The server may need them to start.
    let bytes_after = open_durably(files, name).and_then(|volume| {
        free_unused_blocks(&volume)?;
        volume.allocated_size()
    });
    packed.map_err(explain_shortage)?;
    Ok(Compacted { bytes_before, bytes_after: bytes_after? })
}

/// After a crash or a failed sync, the last commit may exist only in the page cache. The disk then still needs the blocks
/// of the commit before it.
fn open_durably(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Arc<Volume>> {
    let volume = Volume::open(Box::new(files.open(name)?), files.path(name))?;
    volume.settle()?;
    Ok(volume)
}

fn free_unused_blocks(volume: &Arc<Volume>) -> io::Result<()> {
    let pages = PageMap::new(&volume.freeze(None))?;
    volume.shrink_to(pages.blocks())
}

fn explain_shortage(error: io::Error) -> io::Error {
    let text = format!(
        "{error}; the database is intact. A compaction needs space for a copy of the rows that it moves in one step, so \
         free some space, and try again"
    );
    if is_shortage(&error) { io::Error::new(error.kind(), text) } else { error }
}
