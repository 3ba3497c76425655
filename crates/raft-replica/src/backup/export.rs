//! Exports the database in a backup, and counts the later commands whose effects the exported file lacks.

use std::fs::File;
use std::io::Read;

use super::BackupError;
use super::commands::EntryDecoder;
use super::database::copy_database;
use super::format::Reader;
use crate::id::MachineKind;
use crate::machine::RequestLimits;

/// Describes the file that [`export`](super::export()) wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportInfo {
    /// The [`Entry::index`](crate::Entry::index) of the last entry whose effects the file contains.
    pub index: u64,
    /// How many applied commands follow that entry in the backup. The file lacks their effects.
    pub missing_commands: u64,
}

pub(crate) fn export(
    from: impl Read,
    to: &File,
    limits: RequestLimits,
) -> Result<ExportInfo, BackupError> {
    let mut backup = Reader::new(from)?;
    if backup.machine() != MachineKind::OnDisk {
        return Err(BackupError::NoDatabase("it belongs to a machine in memory"));
    }
    if backup.manifest().snapshot.is_none() {
        return Err(BackupError::NoDatabase("its server has taken no checkpoint; take one first"));
    }
    while backup.next_block()?.is_some() {}
    let rows = copy_database(&mut backup, to, BackupError::Export)?;

    // Use `last_applied`, because the checkpoint may have been taken in the middle of a batch. It then includes some
    // commands of the backup's first entry.
    let index = backup.state().entry_index(backup.state().last_applied());
    let mut decoder = EntryDecoder::new(backup.state(), rows, limits)?;
    let mut missing_commands = 0;
    while let Some(entry) = backup.next_entry()? {
        missing_commands += decoder.count_applied(&entry, index + 1);
    }
    backup.finish()?;
    Ok(ExportInfo { index, missing_commands })
}
