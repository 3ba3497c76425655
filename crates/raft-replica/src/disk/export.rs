//! Assembles the pieces of a checkpoint into an ordinary redb file, which redb can open without this library.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::backends::FileBackend;

use super::adapter::request_rows;
use super::checkpoints::piece;
use crate::storage::RequestRows;
use crate::storage::piece::Piece;

/// The file is synced each time this many bytes have been written. A larger sync would delay the log writes of a server
/// that uses the same disk.
const SYNC_BYTES: usize = 8 << 20;

/// The size of redb's cache while it verifies the file.
const CACHE_BYTES: usize = 16 << 20;

/// The error returned when an exported file cannot be written or verified.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("the database is corrupt")]
    Corrupt,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A database that is being exported.
#[derive(Debug)]
pub(crate) struct PlainFile<'a> {
    file: &'a File,
    length: u64,
    unsynced_bytes: usize,
}

impl<'a> PlainFile<'a> {
    /// Starts an export into `file`, and discards the file's previous content.
    pub(crate) fn new(file: &'a File) -> Result<Self, ExportError> {
        file.set_len(0)?;
        Ok(Self { file, length: 0, unsynced_bytes: 0 })
    }

    pub(crate) fn append(&mut self, piece: &Piece) -> Result<(), ExportError> {
        let runs = piece::place(piece, self.length).map_err(|_| ExportError::Corrupt)?;
        for run in runs {
            self.file.write_all_at(run.bytes, run.offset)?;
            self.unsynced_bytes += run.bytes.len();
        }
        if self.unsynced_bytes >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        self.length += piece.length;
        Ok(())
    }

    /// Opens the file with redb, which verifies it, and then closes it cleanly. Returns the request ids in the file.
    ///
    /// The clean close is necessary because a copied checkpoint looks to redb like a file that was left by a crash, and
    /// redb refuses to open such a file read-only.
    pub(crate) fn finish(self) -> Result<RequestRows, ExportError> {
        self.file.set_len(self.length)?;
        let backend = FileBackend::new(self.file.try_clone()?);
        let verify = || -> Result<RequestRows, redb::Error> {
            let mut builder = redb::Database::builder();
            builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
            let database = builder.create_with_backend(backend)?;
            let rows = request_rows(&database)?;
            database.close()?;
            Ok(rows)
        };
        // redb may panic on the pages of a forged database.
        let result = catch_unwind(AssertUnwindSafe(verify)).map_err(|_| ExportError::Corrupt)?;
        match result {
            Ok(rows) => Ok(rows),
            Err(redb::Error::Io(error)) if !is_caused_by_content(&error) => Err(error.into()),
            Err(_) => Err(ExportError::Corrupt),
        }
    }
}

fn is_caused_by_content(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}
