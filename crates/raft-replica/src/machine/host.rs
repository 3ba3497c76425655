//! What the two kinds of state machine have in common.

use std::io;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::MachineError;
use super::requests::{RecordMap, RequestTable, Requests, ResponseMap};
use super::shared::{SharedMachine, Unreadable};
use super::snapshot::{CapturedSnapshot, SnapshotHeader, StoredState, catch_panic};
use super::{Entry, StateMachine};
use crate::id::{MachineKind, SnapshotId};
use crate::storage::{Files, Snapshots};

/// A state machine of either kind: each [`StateMachine`], and with the feature `redb` each `OnDisk<D>`.
///
/// You cannot implement this trait. Use it as a bound, for code that works with both kinds.
pub trait Machine: Sized + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command.
    type Response: Serialize + DeserializeOwned;

    /// What a read gets: the state machine itself, or a `ReadTransaction` of its database.
    type View;

    #[doc(hidden)]
    #[expect(private_bounds, reason = "this seals the trait")]
    type Host: Host<Self>;
}

/// Holds the state of a running server. One thread changes it, and any thread reads it.
pub(crate) trait Host<M: Machine>: Sized + Send + Sync + 'static {
    const KIND: MachineKind;
    const VERSION: u32;

    /// What the commands of one job change.
    type Writer;

    fn required_version(command: &M::Command) -> u32;

    fn frees_space(command: &M::Command) -> bool;

    /// Takes the machine that the application has passed to a start.
    fn open(machine: M, snapshots: &Snapshots<impl Files>) -> io::Result<Self>;

    fn read<R>(&self, timeout: Duration, read: impl FnOnce(&M::View) -> R)
    -> Result<R, Unreadable>;

    /// Changes the state. Readers see all of the change, or nothing.
    fn write(
        &self,
        write: impl FnOnce(&mut Self::Writer) -> Result<(), MachineError>,
    ) -> Result<(), MachineError>;

    fn apply(
        &self,
        writer: &mut Self::Writer,
        command: M::Command,
        entry: &Entry,
    ) -> Result<M::Response, MachineError>;

    /// `last_change` is the `Entry::index` that an error names.
    fn deadline(
        &self,
        writer: &Self::Writer,
        last_change: u64,
    ) -> Result<Option<SystemTime>, MachineError>;

    fn on_deadline(&self, writer: &mut Self::Writer, entry: &Entry) -> Result<(), MachineError>;

    /// Opens the table of request ids. `requests` is its part in the header.
    fn request_table<'a>(
        &'a self,
        writer: &'a Self::Writer,
        requests: &'a mut Requests,
    ) -> Result<RequestTable<'a, impl RecordMap, impl ResponseMap>, MachineError>;

    /// Returns how many bytes on the disk have changed since the last checkpoint, including those of an open transaction.
    fn changed_bytes(&self) -> u64;

    /// Begins a snapshot of the present state, which belongs to this header.
    fn capture(&self, header: &SnapshotHeader) -> Result<Captured, MachineError>;

    /// Replaces the state by that of a snapshot.
    fn load(&self, state: StoredState) -> Result<(), MachineError>;
}

/// The beginning of a snapshot.
#[derive(Debug)]
pub(crate) enum Captured {
    /// The state of a machine in memory. Another thread writes it. An error does not stop the server.
    State(io::Result<CapturedSnapshot>),
    /// A checkpoint, which is already durable.
    #[cfg_attr(not(feature = "redb"), expect(dead_code, reason = "only a database has one"))]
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

    type Writer = M;

    fn required_version(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn frees_space(command: &M::Command) -> bool {
        M::frees_space(command)
    }

    fn open(machine: M, _: &Snapshots<impl Files>) -> io::Result<Self> {
        Ok(Self::new(machine))
    }

    fn read<R>(&self, timeout: Duration, read: impl FnOnce(&M) -> R) -> Result<R, Unreadable> {
        Self::read(self, timeout, read)
    }

    fn write(
        &self,
        write: impl FnOnce(&mut M) -> Result<(), MachineError>,
    ) -> Result<(), MachineError> {
        Self::write(self, write)
    }

    fn apply(
        &self,
        machine: &mut M,
        command: M::Command,
        entry: &Entry,
    ) -> Result<M::Response, MachineError> {
        Ok(machine.apply(command, entry))
    }

    fn deadline(&self, machine: &M, _: u64) -> Result<Option<SystemTime>, MachineError> {
        Ok(machine.deadline())
    }

    fn on_deadline(&self, machine: &mut M, entry: &Entry) -> Result<(), MachineError> {
        machine.on_deadline(entry);
        Ok(())
    }

    fn request_table<'a>(
        &'a self,
        _: &'a M,
        requests: &'a mut Requests,
    ) -> Result<RequestTable<'a, impl RecordMap, impl ResponseMap>, MachineError> {
        Ok(requests.table())
    }

    fn changed_bytes(&self) -> u64 {
        0
    }

    fn capture(&self, header: &SnapshotHeader) -> Result<Captured, MachineError> {
        let capture = || {
            let state = catch_panic(|| self.read(Duration::MAX, M::snapshot))?;
            let state = state.map_err(|_| io::Error::other("the state machine has failed"))?;
            Ok(CapturedSnapshot { header: header.clone(), state })
        };
        Ok(Captured::State(capture()))
    }

    fn load(&self, state: StoredState) -> Result<(), MachineError> {
        let StoredState::File(mut file) = state else {
            return Err(MachineError::LoadSnapshot(io::ErrorKind::Unsupported.into()));
        };
        self.write(|machine| {
            let result =
                catch_panic(|| machine.restore(&mut file)).map_err(MachineError::LoadSnapshot)?;
            result.map_err(MachineError::LoadSnapshot)?;
            // The reader repeats an error that the application has ignored.
            io::copy(&mut file, &mut io::sink()).map_err(MachineError::LoadSnapshot)?;
            Ok(())
        })
    }
}
