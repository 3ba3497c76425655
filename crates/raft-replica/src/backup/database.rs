//! Copies the database in a backup into a plain file, where redb can read it.

use std::fs::File;
use std::io::{self, Read};

use super::BackupError;
use super::format::Reader;
use crate::disk::export::{ExportError, PlainFile};
use crate::storage::RequestRows;

/// Reads the backup's database, and returns the request ids in it. The database is copied to a temporary file, because
/// redb needs random access. The caller must have read the snapshot header from `backup` already.
pub(super) fn read_request_rows(
    backup: &mut Reader<impl Read>,
) -> Result<RequestRows, BackupError> {
    let file = tempfile::tempfile().map_err(BackupError::TemporaryFile)?;
    copy_database(backup, &file, BackupError::TemporaryFile)
}

/// Copies the backup's database into the file `to`, and returns the request ids in the database. The caller must have
/// read the snapshot header from `backup` already.
pub(super) fn copy_database(
    backup: &mut Reader<impl Read>,
    to: &File,
    write_error: fn(io::Error) -> BackupError,
) -> Result<RequestRows, BackupError> {
    let explain = |error| match error {
        ExportError::Corrupt => BackupError::Invalid("its database is corrupt"),
        ExportError::Io(error) => write_error(error),
    };
    let mut file = PlainFile::new(to).map_err(explain)?;
    while let Some(piece) = backup.next_piece()? {
        file.append(&piece).map_err(explain)?;
    }
    file.finish().map_err(explain)
}
