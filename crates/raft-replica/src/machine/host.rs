//! The interface that state machines in memory and state machines on disk have in common.
//!
//! The applier sees a state machine only as a [`DynMachine`], whose commands and responses are bytes. The applier is
//! therefore not generic, and is compiled once with the library. An application compiles little more than its own
//! `apply` and the encodings of its types.

use std::io;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec;
use super::codec::fields::StateChecksums;
use super::error::MachineError;
use super::excerpt::TextExcerpt;
use super::outcomes::NoResponse;
use super::requests::StoredRequests;
use super::shared::{SharedMachine, Unreadable};
use super::snapshot::{CapturedSnapshot, SnapshotHeader, catch_panic};
use super::{Entry, Snapshot, StateMachine};
use crate::id::MachineKind;
#[cfg(feature = "redb")]
use crate::id::SnapshotId;
use crate::storage::{Files, SharedStore, SnapshotContent};

/// A state machine of either kind, in memory or on disk. Every [`StateMachine`] implements this trait, and so does
/// `OnDisk<D>` with the feature `redb`.
///
/// You cannot implement this trait. Use it as a bound, for code that works with both kinds.
pub trait Machine: Sized + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command.
    type Response: Serialize + DeserializeOwned;

    /// The value that is passed to the closure of a read: the state machine itself if it is in memory, or a
    /// `ReadTransaction` of its database if it is on disk.
    type View;

    #[doc(hidden)]
    #[expect(private_bounds, reason = "this seals the trait")]
    type Host: Host<Self>;
}

/// Holds the state machine of a running server. Only one thread changes the state, but any thread may read it.
pub(crate) trait Host<M: Machine>: DynMachine + Sized {
    const KIND: MachineKind;
    const VERSION: u32;

    fn required_version(command: &M::Command) -> u32;

    fn frees_space(command: &M::Command) -> bool;

    /// Wraps the machine that the application passed when it started the server. For a machine on disk,
    /// `database_reserve_bytes` limits the size of the database's cache.
    fn open(
        machine: M,
        snapshots: &SharedStore<impl Files>,
        database_reserve_bytes: u64,
    ) -> io::Result<Self>;

    fn read<R>(&self, timeout: Duration, read: impl FnOnce(&M::View) -> R)
    -> Result<R, Unreadable>;
}

/// The part of a [`Host`] that the applier uses. It is independent of the application's types.
pub(crate) trait DynMachine: Send + Sync + 'static {
    /// Returns [`Host::VERSION`].
    fn version(&self) -> u32;

    /// Calls `change` once, with write access to the state. The change is atomic: readers see either all of it or none
    /// of it.
    fn write(&self, change: &mut Change<'_>) -> Result<(), MachineError>;

    /// Returns how many bytes on the disk changed since the last checkpoint, including those of an open transaction.
    fn changed_bytes(&self) -> u64;

    /// Captures the current state for a snapshot. `header` holds the library's own replicated data, such as the
    /// sessions. The caller must pass a header that reflects the same last applied entry as the state.
    fn capture(&self, header: &SnapshotHeader) -> Result<Captured, MachineError>;

    /// Ends the open read transactions of a database, so that the old pages that they were using can be freed. The
    /// affected reads fail. The caller must ensure that the database has not changed since its last checkpoint.
    #[cfg(feature = "redb")]
    fn end_reads(&self) -> Result<(), MachineError> {
        Ok(())
    }

    /// Replaces the state by that of a snapshot.
    fn load(&self, state: SnapshotContent) -> Result<(), MachineError>;

    /// Implements [`Replica::state_checksums`](crate::Replica::state_checksums).
    fn checksums(&self) -> io::Result<StateChecksums>;
}

pub(crate) type Change<'a> = dyn FnMut(&mut dyn StateWriter) -> Result<(), MachineError> + 'a;

/// Write access to the state during a transaction. The methods run the application's code, which may panic.
pub(crate) trait StateWriter {
    /// Applies an encoded command, and replaces the content of the buffer by the encoded response.
    fn apply<'a>(
        &mut self,
        command: &[u8],
        entry: &Entry,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError>;

    /// Calls the application's `deadline` method. `last_change` is the `Entry::index` at which the state last changed.
    /// It is used only in the error message if the call fails.
    fn deadline(&self, last_change: u64) -> Result<Option<SystemTime>, MachineError>;

    fn on_deadline(&mut self, entry: &Entry) -> Result<(), MachineError>;

    /// Opens the request table in the database of a machine on disk. Returns `None` for a machine in memory, whose
    /// table is part of the snapshot header.
    fn stored_requests(&self) -> Result<Option<StoredRequests<'_>>, MachineError>;
}

pub(crate) type EncodedResponse<'a> = Result<&'a [u8], NoResponse>;

/// Implements [`StateWriter::apply`] for a function that takes and returns the application's types.
pub(crate) fn apply_encoded<'a, C: DeserializeOwned, R: Serialize + DeserializeOwned>(
    command: &[u8],
    entry: &Entry,
    buffer: &'a mut Vec<u8>,
    apply: impl FnOnce(C) -> Result<R, MachineError>,
) -> Result<EncodedResponse<'a>, MachineError> {
    let command = codec::decode_command(command).map_err(|cause| MachineError::UnknownCommand {
        index: entry.index,
        cause: TextExcerpt::of_text(cause),
    })?;
    let response = apply(command)?;
    buffer.clear();
    match codec::encode_response(&response, buffer) {
        Ok(()) => Ok(Ok(buffer)),
        Err(error) => Ok(Err(NoResponse::Invalid(error.to_string()))),
    }
}

/// The result of capturing the state for a snapshot.
#[derive(Debug)]
pub(crate) enum Captured {
    /// The captured state of a machine in memory, which another thread then writes to a file. An error fails only this
    /// snapshot, and does not stop the server.
    State(io::Result<CapturedSnapshot>),
    /// The checkpoint of a state machine on disk. It is already durable, so nothing remains to be written.
    #[cfg(feature = "redb")]
    Checkpoint { id: SnapshotId, has_old_reader: bool },
}

impl<M: StateMachine> Machine for M {
    type Command = M::Command;
    type Response = M::Response;
    type View = M;
    type Host = SharedMachine<M>;
}

impl<M: StateMachine> Host<M> for SharedMachine<M> {
    const KIND: MachineKind = MachineKind::InMemory;
    const VERSION: u32 = M::VERSION;

    fn required_version(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn frees_space(command: &M::Command) -> bool {
        M::frees_space(command)
    }

    fn open(machine: M, _: &SharedStore<impl Files>, _: u64) -> io::Result<Self> {
        Ok(Self::new(machine))
    }

    fn read<R>(&self, timeout: Duration, read: impl FnOnce(&M) -> R) -> Result<R, Unreadable> {
        Self::read(self, timeout, read)
    }
}

impl<M: StateMachine> DynMachine for SharedMachine<M> {
    fn version(&self) -> u32 {
        <Self as Host<M>>::VERSION
    }

    fn write(&self, change: &mut Change<'_>) -> Result<(), MachineError> {
        Self::write(self, |machine| change(&mut MemoryWriter(machine)))
    }

    fn changed_bytes(&self) -> u64 {
        0
    }

    fn capture(&self, header: &SnapshotHeader) -> Result<Captured, MachineError> {
        Ok(capture_in_memory(header, &|| self.read(Duration::MAX, M::snapshot)))
    }

    fn load(&self, state: SnapshotContent) -> Result<(), MachineError> {
        let mut file = state.bytes;
        self.write(|machine| {
            let result =
                catch_panic(|| machine.restore(&mut file)).map_err(MachineError::LoadSnapshot)?;
            result.map_err(MachineError::LoadSnapshot)?;
            // Read the rest of the file. If `restore` ignored a read error, the reader returns that error again here,
            // so a partly loaded state is never accepted.
            io::copy(&mut file, &mut io::sink()).map_err(MachineError::LoadSnapshot)?;
            Ok(())
        })
    }

    fn checksums(&self) -> io::Result<StateChecksums> {
        let checksums = self.read(Duration::MAX, M::checksums_of_parts);
        checksums.map_err(|_| io::Error::other("the state machine has failed"))?
    }
}

fn capture_in_memory(
    header: &SnapshotHeader,
    snapshot: &dyn Fn() -> Result<Snapshot, Unreadable>,
) -> Captured {
    let capture = || {
        let state = catch_panic(snapshot)?;
        let state = state.map_err(|_| io::Error::other("the state machine has failed"))?;
        Ok(CapturedSnapshot { header: header.clone(), state })
    };
    Captured::State(capture())
}

struct MemoryWriter<'a, M>(&'a mut M);

impl<M: StateMachine> StateWriter for MemoryWriter<'_, M> {
    fn apply<'a>(
        &mut self,
        command: &[u8],
        entry: &Entry,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError> {
        apply_encoded(command, entry, buffer, |command| Ok(self.0.apply(command, entry)))
    }

    fn deadline(&self, _: u64) -> Result<Option<SystemTime>, MachineError> {
        Ok(self.0.deadline())
    }

    fn on_deadline(&mut self, entry: &Entry) -> Result<(), MachineError> {
        self.0.on_deadline(entry);
        Ok(())
    }

    fn stored_requests(&self) -> Result<Option<StoredRequests<'_>>, MachineError> {
        Ok(None)
    }
}
