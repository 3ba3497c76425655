//! Applies committed entries to the state machine.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::checksum::Checksums;
use super::shared::SharedMachine;
use super::snapshot::{CapturedSnapshot, Header, StoredSnapshot};
use super::{Entry, StateMachine};
use crate::entry::{Command, LogEntry, Payload};
use crate::id::{LogId, SessionId};

/// Applies entries in order, each command once.
#[derive(Debug)]
pub(crate) struct Applier<M> {
    machine: Arc<SharedMachine<M>>,
    header: Header,
    checksums: Checksums,
    /// The session of this process.
    own: SessionId,
    /// The limit for the kept responses of a session.
    max_response_bytes: usize,
}

/// The result of a command of this process. Each command gets one, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Response(Bytes),
    /// A snapshot includes the command, but not its response.
    ResponseLost,
}

/// The progress of the state machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub index: u64,
    /// The commands of this process up to this sequence number have their outcomes.
    pub answered: u64,
    pub checksums: Checksums,
}

/// A failure in the application's code. It stops the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(
        "the application's `{method}` has panicked at entry {index}; correct it, and start the server again"
    )]
    Panicked { method: &'static str, index: u64 },
    #[error(
        "the latest snapshot cannot be restored: {0}; check `restore` and the disk, and start the server again"
    )]
    Restore(io::Error),
}

impl MachineError {
    /// Runs code of the application, and turns a panic into an error.
    pub(crate) fn catch<R>(
        method: &'static str,
        index: u64,
        run: impl FnOnce() -> R,
    ) -> Result<R, Self> {
        // The panic hook has reported the message.
        catch_unwind(AssertUnwindSafe(run)).map_err(|_| Self::Panicked { method, index })
    }
}

impl<M: StateMachine> Applier<M> {
    /// `machine` must have the state before the first entry.
    pub(crate) fn new(
        machine: Arc<SharedMachine<M>>,
        own: SessionId,
        max_response_bytes: usize,
    ) -> Self {
        let (header, checksums) = (Header::default(), Checksums::after(0));
        Self { machine, header, checksums, own, max_response_bytes }
    }

    pub(crate) fn applied(&self) -> Applied {
        let answered = self.header.sessions.get(self.own).map_or(0, |session| session.last);
        Applied { index: self.header.last.index, answered, checksums: self.checksums }
    }

    /// Applies the entries that follow the last applied one.
    pub(crate) fn apply(&mut self, entries: &[LogEntry]) -> Result<Vec<Outcome>, MachineError> {
        let mut outcomes = Vec::new();
        Arc::clone(&self.machine).write(|machine| {
            for entry in entries {
                outcomes.extend(self.apply_entry(machine, entry)?);
            }
            Ok(())
        })?;
        self.header.responses.release(&self.header.sessions);
        Ok(outcomes)
    }

    fn apply_entry(
        &mut self,
        machine: &mut M,
        entry: &LogEntry,
    ) -> Result<Option<Outcome>, MachineError> {
        assert_eq!(entry.id.index, self.header.last.index + 1, "a committed entry is missing");
        self.checksums.add_entry(entry.id.index, self.header.time, entry.time);
        (self.header.last, self.header.time) = (entry.id, entry.time);
        let takes_effect = self.header.sessions.apply(&entry.payload);
        match &entry.payload {
            Payload::Command(command) if takes_effect => {
                let response = self.apply_command(machine, command)?;
                return Ok((command.session == self.own).then_some(Outcome::Response(response)));
            }
            Payload::Membership(membership) => self.header.membership = Arc::clone(membership),
            _ => {}
        }
        Ok(None)
    }

    fn apply_command(&mut self, machine: &mut M, command: &Command) -> Result<Bytes, MachineError> {
        let entry = Entry {
            index: self.header.last.index,
            command: command.bytes.clone(),
            time: self.header.time.to_system_time(),
            seed: self.seed(),
        };
        let response = MachineError::catch("apply", entry.index, || machine.apply(&entry))?;
        self.checksums.add_response(&response);
        self.header.responses.push(command.session, response.clone(), self.max_response_bytes);
        Ok(response)
    }

    /// Returns a number for the current entry that looks random, and is the same on all servers.
    fn seed(&self) -> u64 {
        let LogId { index, .. } = self.header.last;
        let cluster = self.header.membership.cluster;
        xxhash_rust::xxh3::xxh3_64_with_seed(&index.to_le_bytes(), cluster.0 ^ self.header.time.0)
    }

    /// Captures the state after the last applied entry.
    pub(crate) fn capture(&self) -> Result<CapturedSnapshot, MachineError> {
        let (method, index) = ("snapshot", self.header.last.index);
        let capture = || self.machine.read(Duration::MAX, M::snapshot);
        // Only a panic makes the machine unreadable for this thread.
        let state = MachineError::catch(method, index, capture)?
            .map_err(|_| MachineError::Panicked { method, index })?;
        Ok(CapturedSnapshot { header: self.header.clone(), state })
    }

    /// Replaces the state by that of a snapshot.
    pub(crate) fn restore(
        &mut self,
        snapshot: StoredSnapshot,
    ) -> Result<Vec<Outcome>, MachineError> {
        let StoredSnapshot { header, mut state, .. } = snapshot;
        self.machine.write(|machine| {
            MachineError::catch("restore", header.last.index, || machine.restore(&mut state))?
                // The reader repeats an error that the application has ignored.
                .and_then(|()| io::copy(&mut state, &mut io::sink()).map(drop))
                .map_err(MachineError::Restore)
        })?;
        let answered = self.applied().answered;
        self.checksums = Checksums::after(header.last.index);
        self.header = header;
        let outcome = |sequence| {
            let response = self.header.responses.get(self.own, sequence);
            response.map_or(Outcome::ResponseLost, Outcome::Response)
        };
        Ok((answered + 1..=self.applied().answered).map(outcome).collect())
    }
}
