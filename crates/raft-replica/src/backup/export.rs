//! Reads a backup for an export, and counts the commands that the exported file lacks.

use std::fs::File;
use std::io::Read;

use super::BackupError;
use super::format::Reader;
use crate::disk::export::{ExportError, PlainFile};
use crate::id::MachineKind;

/// Describes the file that [`export`](super::export()) wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportInfo {
    /// The [`Entry::index`](crate::Entry::index) of the last entry whose effects the file contains.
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
    let mut file = PlainFile::new(to).map_err(explain)?;
    while let Some(piece) = backup.next_piece()? {
        file.append(&piece).map_err(explain)?;
    }

    // The checkpoint can lie within the first entry.
    let index = backup.state().entry_index(backup.state().last_applied());
    let mut missing_commands = 0;
    while let Some(entry) = backup.next_entry()? {
        if entry.has_commands_to_apply {
            missing_commands += entry.indexes.filter(|command| *command > index).count() as u64;
        }
    }
    backup.finish()?;
    file.finish().map_err(explain)?;
    Ok(ExportInfo { index, missing_commands })
}

fn explain(error: ExportError) -> BackupError {
    match error {
        ExportError::Corrupt => BackupError::Invalid("its database is corrupt"),
        ExportError::Io(error) => BackupError::Export(error),
    }
}
