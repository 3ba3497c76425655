//! Tests on a simulated disk: a server works, crashes, and starts again.

mod corruption;
mod crashes;
mod directory;
mod disk_errors;
mod fuzz;
mod history;
mod members;
mod read_errors;
mod snapshots;
mod torn_writes;

use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;
use raft_cluster::Pid;

use super::log::batch::BatchInfo;
use super::log::history::{History, Retention};
use super::log::segment::SegmentContent;
use super::names::{MemberFiles, Name};
use super::simulated::Unsynced;
use super::{
    LogMaintenance, OpenError, Opened, Owner, Recovered, SimulatedDisk, SimulatedFiles,
    SnapshotStore, Wal, WriteError, inspect, open,
};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{ClusterId, Index, LogId, MemberId, SessionId, SnapshotId, Term};
use crate::timestamp::Timestamp;

const PID: Pid = Pid::new(1);
const CLUSTER: ClusterId = ClusterId(7);
/// The member that an unused disk gets.
const FIRST: MemberId = MemberId(0);

/// Which unsynced changes survive a power cut.
type Survives = fn(Unsynced) -> bool;

/// The event that follows a crash. Without a power cut, the page cache survives.
const POWER_CUTS: [Option<Survives>; 8] = [
    None,
    Some(|_| false),
    Some(|_| true),
    Some(|change| change == Unsynced::Name),
    Some(|change| change != Unsynced::Name),
    Some(|change| change == Unsynced::Sector(0)),
    Some(|change| change != Unsynced::Sector(0)),
    Some(|change| change != Unsynced::Sector(1)),
];

fn owner(new_member: u64) -> Owner {
    let cluster_name = Some("test".into());
    Owner { pid: PID, cluster_name, new_member: MemberId(new_member), listed_servers: 3 }
}

fn segment(number: u64) -> String {
    Name::Segment(number).of(FIRST)
}

/// Returns the names and contents of the files whose names begin with a prefix.
fn contents(disk: &SimulatedDisk, prefix: &str) -> Vec<(String, Vec<u8>)> {
    let names = disk.names().into_iter().filter(|name| name.starts_with(prefix));
    names.map(|name| (name.clone(), disk.content(&name).unwrap())).collect()
}

/// Returns the intact batches of a segment.
fn batches(disk: &SimulatedDisk, number: u64) -> Vec<BatchInfo> {
    let bytes = disk.content(&segment(number)).unwrap();
    let content = SegmentContent::decode(number, &bytes, FIRST);
    content.batches.into_iter().map(|(batch, _)| batch).collect()
}

fn at(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: Index(index) }
}

fn voted(term: u64, vote: u64) -> HardState {
    HardState { term: Term(term), vote: Some(MemberId(vote)) }
}

/// Returns an entry. Its command depends on the position, and takes up to 255 bytes.
fn entry(term: u64, index: u64) -> LogEntry {
    let length = usize::try_from((term * 31 + index * 57) % 256).unwrap();
    let bytes = vec![u8::try_from(index % 256).unwrap(); length];
    let session = SessionId { member: MemberId(9), nonce: term };
    let payload = Payload::command(session, index, bytes);
    LogEntry { id: at(term, index), time: Timestamp(index), payload }
}

/// Returns an entry of term 1 with this command.
fn entry_with(index: u64, command: Vec<u8>) -> LogEntry {
    let session = SessionId { member: MemberId(9), nonce: 1 };
    LogEntry { payload: Payload::command(session, index, command), ..entry(1, index) }
}

fn entries(term: u64, indexes: impl IntoIterator<Item = u64>) -> Vec<LogEntry> {
    indexes.into_iter().map(|index| entry(term, index)).collect()
}

/// Writes a snapshot whose state is as many bytes as its index.
fn create_snapshot(snapshots: &SnapshotStore<SimulatedFiles>, at: LogId) -> io::Result<SnapshotId> {
    let mut writer = snapshots.create(at)?;
    writer.write_all(&vec![7; usize::try_from(at.index.0).unwrap()])?;
    writer.finish()
}

/// Reads a snapshot to its end. Returns the state of the machine.
fn read_snapshot(snapshots: &SnapshotStore<SimulatedFiles>, at: LogId) -> io::Result<Vec<u8>> {
    let mut state = Vec::new();
    snapshots.open(SnapshotId { last: at, size: 0 })?.read_to_end(&mut state)?;
    Ok(state)
}

/// Something that changes what a server finds after a restart.
#[derive(Clone, Debug)]
enum Action {
    Write(Option<HardState>, Vec<LogEntry>),
    /// Writes a snapshot of this server's state.
    Create(LogId),
    /// Receives a snapshot from the leader.
    Receive(LogId),
}

/// The state that a server must find when it starts.
#[derive(Clone, Default, PartialEq, Eq)]
struct Expected {
    state: HardState,
    snapshot: LogId,
    entries: Vec<LogEntry>,
}

impl fmt::Debug for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = |at: LogId| format!("{}:{}", at.term, at.index);
        let entries: Vec<_> = self.entries.iter().map(|entry| position(entry.id)).collect();
        write!(f, "{:?}, snapshot {}, entries {entries:?}", self.state, position(self.snapshot))
    }
}

impl Expected {
    fn last(&self) -> LogId {
        self.entries.last().map_or(self.snapshot, |entry| entry.id)
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        match action {
            Action::Write(state, entries) => {
                next.state = state.unwrap_or(self.state);
                for entry in entries {
                    next.entries.retain(|other| other.id.index <= entry.previous_index());
                    next.entries.push(entry.clone());
                }
            }
            Action::Create(at) | Action::Receive(at) => {
                let covers = self.entries.iter().any(|entry| entry.id == *at);
                next.entries.retain(|entry| covers && entry.id.index > at.index);
                next.snapshot = *at;
            }
        }
        next
    }
}

impl From<Recovered> for Expected {
    fn from(found: Recovered) -> Self {
        assert!(!found.is_join_only, "a new member: {:?}", found.corruption);
        let snapshot = found.snapshot.map_or(LogId::default(), |snapshot| snapshot.last);
        Self { state: found.state, snapshot, entries: found.entries }
    }
}

/// A process of a server.
struct Server {
    wal: Wal<SimulatedFiles>,
    maintenance: LogMaintenance<SimulatedFiles>,
    snapshots: SnapshotStore<SimulatedFiles>,
    history: History<SimulatedFiles>,
    state: HardState,
}

impl Server {
    fn start(disk: &SimulatedDisk) -> Result<(Self, Recovered), OpenError> {
        let Opened { mut wal, maintenance, snapshots, history, recovered } =
            open(disk.start_process(), &owner(disk.changes()))?;
        wal.retain(Retention::NOTHING);
        Ok((Self { wal, maintenance, snapshots, history, state: recovered.state }, recovered))
    }

    /// Starts a server on a new disk.
    fn new(segment_size: u64) -> (SimulatedDisk, Self) {
        let disk = SimulatedDisk::new(segment_size);
        let (server, _) = Self::start(&disk).unwrap();
        (disk, server)
    }

    /// Returns a server with a snapshot up to entry 2, and entries up to 15 in several segments.
    fn with_data() -> (SimulatedDisk, Self) {
        let (disk, mut server) = Self::new(1024);
        server.state = voted(1, 2);
        for index in 1..=15 {
            server.write(&[entry(1, index)]).unwrap();
        }
        server.do_action(&Action::Create(at(1, 2))).unwrap();
        server.run_maintenance().unwrap();
        (disk, server)
    }

    fn write(&mut self, entries: &[LogEntry]) -> Result<(), WriteError> {
        self.wal.write(CLUSTER, self.state, entries)
    }

    fn do_action(&mut self, action: &Action) -> Result<(), WriteError> {
        match action {
            Action::Write(state, entries) => {
                self.state = state.unwrap_or(self.state);
                self.write(entries)?;
            }
            Action::Create(at) => {
                create_snapshot(&self.snapshots, *at)?;
                self.wal.compact(*at);
            }
            Action::Receive(at) => {
                receive_snapshot(&self.snapshots, *at)?;
                self.wal.compact(*at);
            }
        }
        Ok(())
    }

    /// Runs the log maintenance until it is idle.
    fn run_maintenance(&mut self) -> Result<(), WriteError> {
        while self.maintenance.run()? {}
        Ok(())
    }
}

fn restart(disk: &SimulatedDisk) -> Recovered {
    let (_, recovered) = Server::start(disk).unwrap();
    recovered
}

/// Returns the file of another server's snapshot.
fn snapshot_file(at: LogId) -> (SnapshotId, Bytes) {
    let files = MemberFiles::new(&SimulatedDisk::new(0).start_process(), MemberId(9));
    let snapshots = SnapshotStore::new(&files);
    let id = create_snapshot(&snapshots, at).unwrap();
    (id, snapshots.open_outgoing(id).unwrap().read_chunk(0, id.size).unwrap())
}

/// Receives a snapshot from another server, in small chunks.
fn receive_snapshot(snapshots: &SnapshotStore<SimulatedFiles>, at: LogId) -> io::Result<()> {
    let (id, file) = snapshot_file(at);
    let mut incoming = snapshots.open_incoming(id)?;
    let missing = &file[incoming.received() as usize..];
    for chunk in missing.chunks(20) {
        incoming.write_chunk(incoming.received(), &file.slice_ref(chunk))?;
    }
    incoming.finish()
}
