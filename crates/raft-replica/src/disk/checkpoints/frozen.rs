//! A checkpoint that stays readable while its database changes.

use std::any::Any;
use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{Access, piece};
use crate::disk::adapter;
use crate::disk::file::DatabaseFile;
use crate::disk::tree::{self, PageMap, Position};
use crate::disk::volume::View;
use crate::id::SnapshotId;
use crate::storage::files::File;
use crate::storage::piece::Piece;
use crate::storage::{Outgoing, Pieces, RequestRows, SnapshotContent};

/// A read-only view of a checkpoint, which stays valid while the database changes.
///
/// Reads fail once the server has stopped. They fail with `StorageFull` if the view had to be ended for lack of disk
/// space. That error does not mean that the database is corrupt.
///
/// All reads verify checksums. In a running server, a read that finds corruption also marks the file as corrupt.
#[derive(Debug)]
pub(crate) struct FrozenCheckpoint {
    id: SnapshotId,
    database: Arc<DatabaseFile>,
    access: Access,
    view: View,
    /// The map of the pages that the checkpoint uses. Building it takes longer for a larger database, so it is built
    /// only when `read` is first called. Callers that need only the header do not pay for it.
    pages: OnceLock<PageMap>,
}

impl FrozenCheckpoint {
    pub(super) fn new(
        database: Arc<DatabaseFile>,
        access: Access,
        side: Option<Box<dyn File>>,
    ) -> Self {
        let (id, view) = database.freeze(side);
        Self { id, database, access, view, pages: OnceLock::new() }
    }

    /// Returns the database file that the snapshot `content` was opened from, and drops the view of its checkpoint.
    /// Returns `None` if the snapshot belongs to a state machine in memory.
    pub(in crate::disk) fn into_database(content: SnapshotContent) -> Option<Arc<DatabaseFile>> {
        let pieces: Box<dyn Any> = content.pieces?;
        let checkpoint: Box<Self> = pieces.downcast().ok()?;
        Some(checkpoint.database)
    }

    /// Returns the encoded header of the snapshot.
    pub(crate) fn header(&self) -> io::Result<Vec<u8>> {
        Ok(self.examine(adapter::read_checkpoint)?.header)
    }

    pub(super) fn request_rows(&self) -> io::Result<RequestRows> {
        self.examine(adapter::read_request_rows)
    }

    /// Returns a byte range of the database as a piece. The result depends only on the checkpoint and the range, so all
    /// readers of one checkpoint get identical pieces.
    pub(crate) fn read(&self, offset: u64, length: u64) -> io::Result<Piece> {
        let pages = match self.pages.get() {
            Some(pages) => pages,
            None => {
                let pages = self.examine(PageMap::new)?;
                self.pages.get_or_init(|| pages)
            }
        };
        self.examine(|view| piece::read(view, pages, offset, length))
    }

    /// Verifies each page that the checkpoint uses, against the checksum stored in the parent page.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.examine(tree::check)
    }

    /// Verifies about `bytes` bytes of the checkpoint's pages, starting at `from`. Returns the position of the next
    /// page to verify, or `None` if no page is left.
    pub(super) fn verify_part(&self, from: &Position, bytes: u64) -> io::Result<Option<Position>> {
        self.examine(|view| tree::verify_part(view, from, bytes))
    }

    fn examine<T>(&self, read: impl Fn(&View) -> io::Result<T>) -> io::Result<T> {
        let result = match self.access {
            Access::Tool => read(&self.view),
            Access::Server(_) => self.database.volume().confirm(|| read(&self.view)),
        };
        match result {
            Err(error) if self.view.has_ended() => {
                Err(io::Error::new(ErrorKind::StorageFull, error))
            }
            result => result,
        }
    }
}

impl Pieces for FrozenCheckpoint {
    fn read_all(&self) -> Box<dyn Iterator<Item = io::Result<Piece>> + '_> {
        Box::new(CheckedPieces {
            checkpoint: self,
            offset: 0,
            unchecked: Some(Position::default()),
        })
    }
}

impl Outgoing for FrozenCheckpoint {
    fn id(&self) -> SnapshotId {
        self.id
    }

    fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        Ok(self.read(offset, length)?.to_chunk())
    }
}

/// Iterates over the pieces of a checkpoint, and verifies the checkpoint's B+trees along the way. For each piece of N
/// bytes, it verifies the next N bytes of tree pages.
///
/// Verifying all pages in a separate step would produce no output for hours if the database is large, and the client of
/// a backup would time out.
///
/// The verification is finished by the last piece. This is because building the [`PageMap`] has shown that no pages
/// overlap, so their total size is at most the size of the database.
struct CheckedPieces<'a> {
    checkpoint: &'a FrozenCheckpoint,
    offset: u64,
    /// The next page to verify, or `None` after the last one.
    unchecked: Option<Position>,
}

impl CheckedPieces<'_> {
    fn read(&mut self, length: u64) -> io::Result<Piece> {
        let piece = self.checkpoint.read(self.offset, length)?;
        if let Some(position) = &self.unchecked {
            self.unchecked = self.checkpoint.verify_part(position, length)?;
        }
        self.offset += length;
        // If pages remain unverified after the last piece, their total size exceeds that of the database. As in
        // `tree::check`, this means that several parents refer to the same page.
        if self.offset == self.checkpoint.id.size && self.unchecked.is_some() {
            return Err(self.checkpoint.view.invalid_block(0));
        }
        Ok(piece)
    }
}

impl Iterator for CheckedPieces<'_> {
    type Item = io::Result<Piece>;

    fn next(&mut self) -> Option<Self::Item> {
        let length = Piece::MAX_BYTES.min(self.checkpoint.id.size - self.offset);
        if length == 0 {
            return None;
        }
        Some(self.read(length))
    }
}
