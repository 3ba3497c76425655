//! Applies committed entries to the state machine.

use std::cell::Cell;
use std::io::{self, Read};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use crate::checksum::Checksums;
use crate::entry::{Command, Entry, LogEntry, Payload, Position, SessionId, Timestamp};
use crate::machine::{Snapshot, StateMachine};
use crate::membership::Membership;
use crate::rules::Rule;
use crate::sessions::Sessions;
use crate::snapshot::SnapshotHeader;

/// The state machine of a server, shared with its readers.
#[derive(Debug, Default)]
pub(crate) struct Shared<M>(RwLock<M>);

thread_local! {
    /// This thread runs code of the state machine, or a closure that reads it.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Marks the thread until it is dropped.
struct Inside;

impl Inside {
    fn enter() -> Self {
        assert_outside();
        IS_INSIDE.set(true);
        Self
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        IS_INSIDE.set(false);
    }
}

/// Panics if the state machine, or a closure that reads it, calls the replica. That would block
/// forever.
pub(crate) fn assert_outside() {
    assert!(
        !IS_INSIDE.get(),
        "a state machine, or a closure that reads it, must not call its replica: it would wait for itself"
    );
}

impl<M> Shared<M> {
    pub(crate) fn new(machine: M) -> Self {
        Self(RwLock::new(machine))
    }

    pub(crate) fn into_inner(self) -> M {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&M) -> R) -> R {
        let _inside = Inside::enter();
        read(&self.lock_shared())
    }

    // A panic in `apply` stops the server. Until then, readers see the state as it is.
    fn lock_shared(&self) -> RwLockReadGuard<'_, M> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> RwLockWriteGuard<'_, M> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Applies entries in order, each command once.
#[derive(Debug)]
pub(crate) struct Applier<M> {
    machine: Arc<Shared<M>>,
    /// The process whose responses are returned.
    own: SessionId,
    sessions: Sessions,
    applied: Position,
    time: Timestamp,
    membership: Arc<Membership>,
    checksums: Checksums,
}

/// The response to a command of this process, and its number.
pub(crate) type Response = (u64, Bytes);

impl<M: StateMachine> Applier<M> {
    /// The machine must have its first state. No entry was applied yet.
    pub(crate) fn new(machine: Arc<Shared<M>>, own: SessionId) -> Self {
        let (applied, time) = (Position::default(), Timestamp::default());
        let (sessions, membership) = (Sessions::default(), Arc::default());
        let checksums = Checksums::after(0);
        Self { machine, own, sessions, applied, time, membership, checksums }
    }

    pub(crate) fn applied(&self) -> Position {
        self.applied
    }

    /// Returns the checksums of the latest responses.
    pub(crate) fn checksums(&self) -> Checksums {
        self.checksums
    }

    /// Returns the number of the last command of a process that was applied.
    pub(crate) fn answered(&self, process: SessionId) -> u64 {
        self.sessions.applied(process)
    }

    /// Applies entries that follow the last applied one. Returns the responses to the commands of this
    /// process.
    pub(crate) fn apply(&mut self, entries: &[LogEntry]) -> Vec<Response> {
        let mut responses = Vec::new();
        let machine = Arc::clone(&self.machine);
        let mut machine = machine.lock();
        let _inside = Inside::enter();
        for entry in entries {
            assert_eq!(entry.at.index, self.applied.index + 1, "a committed entry is missing");
            self.checksums.add_entry(entry.at.index, self.time, entry.time);
            match &entry.payload {
                Payload::Empty => {}
                Payload::Membership(membership) => {
                    self.sessions.end_all_but(membership);
                    self.membership = Arc::clone(membership);
                }
                Payload::Command(command) => {
                    if let Some(response) = self.apply_command(&mut machine, entry, command) {
                        responses.push(response);
                    }
                }
            }
            (self.applied, self.time) = (entry.at, entry.time);
        }
        responses
    }

    fn apply_command(
        &mut self,
        machine: &mut M,
        entry: &LogEntry,
        command: &Command,
    ) -> Option<Response> {
        if !self.sessions.admit(command) {
            return None;
        }
        let response = machine.apply(&Entry {
            index: entry.at.index,
            command: command.bytes.clone(),
            time: entry.time.to_system_time(),
            seed: seed(self.membership.cluster.0, entry),
        });
        self.checksums.add_response(&response);
        self.sessions.complete(command, response.clone());
        (command.session == self.own).then_some((command.number, response))
    }

    /// Captures the state after the last applied entry.
    pub(crate) fn capture(&self) -> (SnapshotHeader, Snapshot) {
        let header = SnapshotHeader {
            at: self.applied,
            time: self.time,
            membership: Arc::clone(&self.membership),
            sessions: self.sessions.clone(),
        };
        let machine = self.machine.lock_shared();
        let _inside = Inside::enter();
        (header, machine.snapshot())
    }

    /// Replaces the state by that of a snapshot. Returns the responses that it has for this process.
    pub(crate) fn restore(
        &mut self,
        header: SnapshotHeader,
        state: &mut dyn Read,
    ) -> io::Result<Vec<Response>> {
        let mut machine = self.machine.lock();
        let _inside = Inside::enter();
        machine.restore(state)?;
        let SnapshotHeader { at, time, membership, sessions } = header;
        (self.applied, self.time) = (at, time);
        (self.membership, self.sessions) = (membership, sessions);
        self.checksums = Checksums::after(at.index);
        if Rule::RestoreSessions.is_off() {
            self.sessions = Sessions::default();
        }
        let kept = self.sessions.responses(self.own);
        Ok(kept.map(|(number, response)| (number, response.clone())).collect())
    }
}

/// Returns a number that looks random, and is the same on all servers.
fn seed(cluster: u64, entry: &LogEntry) -> u64 {
    let Position { term, index } = entry.at;
    let mix = cluster ^ term.rotate_left(40) ^ index ^ entry.time.0.rotate_left(20);
    fastrand::Rng::with_seed(mix).u64(..)
}
