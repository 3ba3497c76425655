//! Lists the commands of a backup.

use std::io::Read;
use std::time::SystemTime;
use std::{fmt, vec};

use super::BackupError;
use super::format::Reader;
use super::validator::CheckedEntry;
use crate::RequestId;
use crate::entry::Payload;
use crate::machine::{CommandOutcome, RequestLimits, RequestReplay, SnapshotHeader};

/// A command in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoggedCommand {
    /// The [`Entry::index`](crate::Entry::index) of the command.
    pub index: u64,
    /// The [`Entry::time`](crate::Entry::time) of the command.
    pub time: SystemTime,
    /// The id under which it was [proposed once](crate::Replica::propose_once), if any.
    pub request_id: Option<RequestId>,
    /// Whether the command was applied. A command with any other outcome did not change the state.
    pub outcome: CommandOutcome,
    /// The command as MessagePack, with the names of its fields and variants.
    pub command: Vec<u8>,
}

/// An iterator over the commands of a backup, in the order of the log. It ends after its first
/// error.
pub struct LoggedCommands<R> {
    /// `None` after the end of the backup, or after an error.
    backup: Option<Reader<R>>,
    decoder: EntryDecoder,
    first_index: u64,
    /// The remaining commands of the current entry.
    batch: vec::IntoIter<LoggedCommand>,
}

impl<R: Read> LoggedCommands<R> {
    pub(crate) fn new(from: R, limits: RequestLimits) -> Result<Self, BackupError> {
        let mut backup = Reader::new(from)?;
        backup.skip_snapshot()?;
        let decoder = EntryDecoder::new(backup.state(), limits);
        let first_index = backup.state().entry_index(backup.state().last.index.next());
        Ok(Self { backup: Some(backup), decoder, first_index, batch: vec::IntoIter::default() })
    }

    /// Returns the first index after the snapshot. Commands with a lower index cannot be listed,
    /// because the backup contains only their effects on the state.
    pub fn first_index(&self) -> u64 {
        self.first_index
    }

    fn next_command(&mut self) -> Result<Option<LoggedCommand>, BackupError> {
        loop {
            if let Some(command) = self.batch.next() {
                return Ok(Some(command));
            }
            let Some(mut backup) = self.backup.take() else { return Ok(None) };
            let Some(entry) = backup.next_entry()? else {
                backup.finish()?;
                return Ok(None);
            };
            self.batch = self.decoder.commands_of(&entry).into_iter();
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

/// Extracts the commands from the entries after a snapshot, and determines the outcome of each
/// command. The caller must pass in every entry, in log order, because an outcome depends on the
/// request ids of earlier commands.
pub(super) struct EntryDecoder {
    requests: RequestReplay,
}

impl EntryDecoder {
    pub(super) fn new(snapshot: &SnapshotHeader, limits: RequestLimits) -> Self {
        Self { requests: RequestReplay::new(snapshot, limits) }
    }

    /// Processes the next entry. Returns how many of its commands have the outcome `Applied` and an
    /// `Entry::index` of at least `from`.
    pub(super) fn count_applied(&mut self, checked: &CheckedEntry, from: u64) -> u64 {
        let commands = self.commands_of(checked);
        let applied = commands.iter().filter(|command| command.outcome == CommandOutcome::Applied);
        applied.filter(|command| command.index >= from).count() as u64
    }

    fn commands_of(&mut self, checked: &CheckedEntry) -> Vec<LoggedCommand> {
        self.requests.begin_entry(&checked.entry);
        let batch = match &checked.entry.payload {
            Payload::Command(batch) if checked.takes_effect => batch,
            _ => return Vec::new(),
        };
        let is_premature = batch.body.version > checked.version;
        let if_new = if is_premature { CommandOutcome::Refused } else { CommandOutcome::Applied };
        let mut commands = Vec::new();
        for (index, item) in checked.indexes.clone().zip(checked.items()) {
            commands.push(LoggedCommand {
                index,
                time: checked.entry.time.to_system_time(),
                request_id: item.request_id(),
                outcome: self.requests.decide(item, if_new),
                command: item.command().to_vec(),
            });
        }
        commands
    }
}
