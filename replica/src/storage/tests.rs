//! Tests on a simulated disk: a server works, crashes, and starts again.

pub(crate) mod crashes;
pub(crate) mod damage;
pub(crate) mod disk_errors;
mod folder;
pub(crate) mod snapshots;

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use raft_cluster::Pid;

use super::Inspection;
use super::simulated::{SimulatedDisk, SimulatedFiles};
use super::{OpenError, Recovered, Snapshots, Storage, Upkeep, WriteError};
use crate::entry::{Command, HardState, LogEntry, Payload, Position, SessionId, Timestamp};
use crate::membership::{ClusterId, DiskId, Membership};
use crate::sessions::Sessions;
use crate::snapshot::SnapshotHeader;

const PID: Pid = Pid::new(1);

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

fn voted(term: u64, vote: u32) -> HardState {
    HardState { term, vote: Some(Pid::new(vote)) }
}

/// Returns an entry. Its command depends on the position, and has up to 255 bytes.
fn entry(term: u64, index: u64) -> LogEntry {
    let length = usize::try_from((term * 31 + index * 57) % 256).unwrap();
    let bytes = Bytes::from(vec![u8::try_from(index % 256).unwrap(); length]);
    let session = SessionId { disk: DiskId(9), start: term };
    let command = Command { session, number: index, answered: 0, bytes };
    LogEntry { at: at(term, index), time: Timestamp(index), payload: Payload::Command(command) }
}

fn entries(term: u64, indexes: impl IntoIterator<Item = u64>) -> Vec<LogEntry> {
    indexes.into_iter().map(|index| entry(term, index)).collect()
}

fn header(at: Position) -> SnapshotHeader {
    let membership = Membership { cluster: ClusterId(at.index), ..Membership::default() };
    let membership = Arc::new(membership);
    SnapshotHeader { at, time: Timestamp(at.index), membership, sessions: Sessions::default() }
}

/// Writes a snapshot whose state is as many bytes as its index.
fn create_snapshot(snapshots: &Snapshots<SimulatedFiles>, at: Position) -> io::Result<u64> {
    let mut writer = snapshots.create(&header(at))?;
    writer.write_all(&vec![7; usize::try_from(at.index).unwrap()])?;
    writer.finish()
}

/// Reads a snapshot to its end. Returns the state of the machine.
fn read_snapshot(snapshots: &Snapshots<SimulatedFiles>, at: Position) -> io::Result<Vec<u8>> {
    let (found, mut reader) = snapshots.open(at)?;
    assert_eq!(found, header(at));
    let mut state = Vec::new();
    reader.read_to_end(&mut state)?;
    Ok(state)
}

/// Something that changes what a server finds after a restart.
#[derive(Clone, Debug)]
enum Action {
    Write(Option<HardState>, Vec<LogEntry>),
    /// Writes a snapshot of this server's state.
    Create(Position),
    /// Receives a snapshot from the leader.
    Receive(Position),
}

/// What a server has to find when it starts.
#[derive(Clone, Default, PartialEq, Eq)]
struct Expected {
    state: HardState,
    snapshot: Position,
    entries: Vec<LogEntry>,
}

impl fmt::Debug for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = |at: Position| format!("{}:{}", at.term, at.index);
        let entries: Vec<_> = self.entries.iter().map(|entry| position(entry.at)).collect();
        write!(f, "{:?}, snapshot {}, entries {entries:?}", self.state, position(self.snapshot))
    }
}

impl Expected {
    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        match action {
            Action::Write(state, entries) => {
                next.state = state.unwrap_or(self.state);
                for entry in entries {
                    next.entries.retain(|other| other.at.index < entry.at.index);
                    next.entries.push(entry.clone());
                }
            }
            Action::Create(at) | Action::Receive(at) => {
                let covers = self.entries.iter().any(|entry| entry.at == *at);
                next.entries.retain(|entry| covers && entry.at.index > at.index);
                next.snapshot = *at;
            }
        }
        next
    }
}

impl From<Recovered> for Expected {
    fn from(found: Recovered) -> Self {
        assert!(!found.has_lost_entries, "lost entries: {:?}", found.damage);
        let snapshot = found.snapshot.map_or(Position::default(), |(header, _)| header.at);
        Self { state: found.state, snapshot, entries: found.entries }
    }
}

/// A process of a server.
struct Server {
    storage: Storage<SimulatedFiles>,
    upkeep: Upkeep<SimulatedFiles>,
}

impl Server {
    fn start(disk: &SimulatedDisk) -> Result<(Self, Recovered), OpenError> {
        let (storage, upkeep, found) =
            Inspection::new(disk.start_process(), PID, DiskId(9))?.open()?;
        Ok((Self { storage, upkeep }, found))
    }

    fn do_action(&mut self, action: &Action) -> io::Result<()> {
        match action {
            Action::Write(state, entries) => {
                self.storage.write(*state, entries).map_err(WriteError::into_io)?;
            }
            Action::Create(at) => {
                create_snapshot(&self.storage.snapshots(), *at)?;
                self.storage.compact(*at);
            }
            Action::Receive(at) => {
                receive_snapshot(&self.storage.snapshots(), *at)?;
                self.storage.compact(*at);
            }
        }
        Ok(())
    }

    fn run_upkeep(&mut self) -> io::Result<()> {
        while self.upkeep.run()? {}
        Ok(())
    }
}

/// Receives a snapshot from another server, in small chunks.
fn receive_snapshot(snapshots: &Snapshots<SimulatedFiles>, at: Position) -> io::Result<()> {
    let sender = SimulatedDisk::new(4096);
    let (sender, _) = Server::start(&sender).map_err(io::Error::other)?;
    create_snapshot(&sender.storage.snapshots(), at)?;
    let outgoing = sender.storage.snapshots().send(at)?;
    let mut incoming = snapshots.receive(at, outgoing.size())?;
    while incoming.received() < outgoing.size() {
        incoming.write(&outgoing.read(incoming.received(), 50)?)?;
    }
    assert_eq!(incoming.finish()?, header(at));
    Ok(())
}
