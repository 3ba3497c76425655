//! Lists the commands of a backup.

use std::io::Read;
use std::time::SystemTime;
use std::{fmt, vec};

use super::BackupError;
use super::format::Reader;
use super::validator::CheckedEntry;
use crate::request_id::RequestId;

/// A command in a backup. [`commands`](super::commands) returns them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoggedCommand {
    /// The [`Entry::index`](crate::Entry::index) of the command.
    pub index: u64,
    /// The [`Entry::time`](crate::Entry::time) of the command.
    pub time: SystemTime,
    /// The id under which it was [proposed once](crate::Replica::propose_once), if any.
    pub request_id: Option<RequestId>,
    /// The command as MessagePack, with the names of its fields and variants.
    pub command: Vec<u8>,
}

/// An iterator over the commands of a backup, in the order of the log. It ends after its first error.
pub struct LoggedCommands<R> {
    /// `None` after the end of the backup, or after an error.
    backup: Option<Reader<R>>,
    first_index: u64,
    /// The remaining commands of the current entry.
    batch: vec::IntoIter<LoggedCommand>,
}

impl<R: Read> LoggedCommands<R> {
    pub(super) fn new(from: R) -> Result<Self, BackupError> {
        let mut backup = Reader::new(from)?;
        backup.skip_snapshot()?;
        let snapshot = backup.state();
        let first_index = snapshot.entry_index(snapshot.last_applied().next());
        Ok(Self { backup: Some(backup), first_index, batch: vec::IntoIter::default() })
    }

    /// Returns the first index after the snapshot. The backup contains the effects of earlier commands, but not the
    /// commands.
    pub fn first_index(&self) -> u64 {
        self.first_index
    }

    fn next_command(&mut self) -> Result<Option<LoggedCommand>, BackupError> {
        loop {
            // A checkpoint may include the beginning of the first batch.
            if let Some(command) = self.batch.find(|command| command.index >= self.first_index) {
                return Ok(Some(command));
            }
            let Some(mut backup) = self.backup.take() else { return Ok(None) };
            let Some(entry) = backup.next_entry()? else {
                backup.finish()?;
                return Ok(None);
            };
            self.batch = commands_of(&entry).into_iter();
            self.backup = Some(backup);
        }
    }
}

impl<R: Read> Iterator for LoggedCommands<R> {
    type Item = Result<LoggedCommand, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_command().transpose()
    }
}

impl<R> fmt::Debug for LoggedCommands<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoggedCommands")
            .field("first_index", &self.first_index)
            .finish_non_exhaustive()
    }
}

fn commands_of(checked: &CheckedEntry) -> Vec<LoggedCommand> {
    if !checked.has_commands_to_apply {
        return Vec::new();
    }
    let time = checked.entry.time.to_system_time();
    let indexed = checked.indexes.clone().zip(checked.items());
    let commands = indexed.map(|(index, item)| LoggedCommand {
        index,
        time,
        request_id: item.request_id(),
        command: item.command().to_vec(),
    });
    commands.collect()
}
