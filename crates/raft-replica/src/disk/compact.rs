//! Compacts the database of a stopped server.
//!
//! The compaction works in place, because it is needed most when the disk lacks the space for a second database.
//!
//! # Invariant
//!
//! **The file always contains the same checkpoint.** redb moves rows between pages in ordinary commits, which the
//! volume makes atomic. A block is freed only if the last durable commit does not use it. A crash therefore loses some
//! of the compaction's progress, but no data.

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
    // Free the unused blocks first, so that the disk has space for the packed pages.
    free_unused_blocks(&volume)?;
    let packed = adapter::compact(&volume);

    // Free the unused blocks again, even if packing has failed. A failed attempt leaves uncommitted blocks behind, and
    // the server may need their space in order to start.
    let bytes_after = open_durably(files, name).and_then(|volume| {
        free_unused_blocks(&volume)?;
        volume.allocated_size()
    });
    packed.map_err(explain_shortage)?;
    Ok(Compacted { bytes_before, bytes_after: bytes_after? })
}

/// Opens a volume, and makes its last commit durable. After a crash or a failed sync, that commit may exist only in the
/// page cache, while the disk still holds the previous commit. Freeing blocks in that state could destroy the only
/// commit on the disk.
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
