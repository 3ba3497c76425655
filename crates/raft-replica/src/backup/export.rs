//! Turns the database in a backup into a plain file of redb.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::backends::FileBackend;

use super::BackupError;
use super::format::Reader;
use crate::id::MachineKind;

/// How many bytes may wait for the disk. A larger sync would delay the log of a server on the same disk.
const SYNC_BYTES: usize = 8 << 20;

/// The size of redb's cache while it verifies the file.
const CACHE_BYTES: usize = 16 << 20;

const CORRUPT: BackupError = BackupError::Invalid("its database is corrupt");

/// Describes the file that [`export`](super::export()) has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportInfo {
    /// The [`Entry::index`](crate::Entry::index) of the last entry whose effects the file has.
    pub index: u64,
    /// How many commands follow that entry in the backup. The file lacks their effects.
    pub missing_commands: u64,
}

pub(super) fn export(from: impl Read, to: &File) -> Result<ExportInfo, BackupError> {
    let mut backup = Reader::new(from)?;
    if backup.machine() != MachineKind::OnDisk {
        return Err(BackupError::NoDatabase("it belongs to a machine in memory"));
    }
    if backup.manifest().snapshot.is_none() {
        return Err(BackupError::NoDatabase("its server has taken no checkpoint; take one first"));
    }
    while backup.next_block()?.is_some() {}
    write_pages(&mut backup, to)?;

    // The checkpoint can lie within the first entry.
    let index = backup.state().entry_index(backup.state().last_applied());
    let mut missing_commands = 0;
    while let Some(entry) = backup.next_entry()? {
        if entry.has_commands_to_apply {
            missing_commands += entry.indexes.filter(|command| *command > index).count() as u64;
        }
    }
    backup.finish()?;
    verify_and_close(to)?;
    Ok(ExportInfo { index, missing_commands })
}

fn write_pages(backup: &mut Reader<impl Read>, to: &File) -> Result<(), BackupError> {
    to.set_len(0).map_err(BackupError::Export)?;
    let mut offset = 0;
    let mut unsynced_bytes = 0;
    while let Some(piece) = backup.next_piece()? {
        let runs = piece.runs(offset).map_err(|_| CORRUPT)?;
        for run in runs {
            to.write_all_at(run.bytes(), run.offset()).map_err(BackupError::Export)?;
            unsynced_bytes += run.bytes().len();
        }
        if unsynced_bytes >= SYNC_BYTES {
            to.sync_data().map_err(BackupError::Export)?;
            unsynced_bytes = 0;
        }
        offset += piece.length();
    }
    to.set_len(offset).map_err(BackupError::Export)
}

/// Lets redb verify the file, and close it. A checkpoint looks like a crash, after which redb opens no file read-only.
fn verify_and_close(file: &File) -> Result<(), BackupError> {
    let backend = FileBackend::new(file.try_clone().map_err(BackupError::Export)?);
    let verify = || {
        let mut builder = redb::Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        builder.create_with_backend(backend)?.close()
    };
    // redb may panic on the pages of a forged database.
    let Ok(result) = catch_unwind(AssertUnwindSafe(verify)) else { return Err(CORRUPT) };
    match result.map_err(redb::Error::from) {
        Ok(()) => Ok(()),
        Err(redb::Error::Io(error)) if !is_caused_by_content(&error) => {
            Err(BackupError::Export(error))
        }
        Err(_) => Err(CORRUPT),
    }
}

fn is_caused_by_content(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}
