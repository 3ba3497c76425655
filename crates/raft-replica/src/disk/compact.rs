//! Compacts the database of a server that does not run.
//!
//! The compaction works in place, because it is needed most when the disk lacks the space for a second database.
//!
//! # Invariant
//!
//! **The file always contains the same checkpoint.** redb moves rows between pages in ordinary commits, which the
//! volume makes atomic. Only blocks that the last durable commit does not reach are freed, so a crash loses only some
//! of the progress.

use std::io;
use std::sync::Arc;

use super::adapter;
use super::tree::PageMap;
use super::volume::Volume;
use crate::storage::error::is_shortage;
use crate::storage::names::{MemberFiles, Name};
use crate::storage::{Compacted, Files};

/// Packs the rows of a database into as few pages as possible, and frees all other space of its file.
pub(super) fn compact(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Compacted> {
    let volume = open_durably(files, name)?;
    let bytes_before = volume.allocated_size()?;
    // This makes room for the packed pages.
    free_unused_blocks(&volume)?;
    let packed = adapter::compact(&volume);

    // After a failure, this frees the blocks that the last attempt wrote. The server may need them to start.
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
