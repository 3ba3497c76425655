//! A state machine that remembers every command, keeps an alarm, and comes in two versions.

mod flaw;
mod labelled;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

pub(super) use self::flaw::Flaw;
use self::flaw::FlawedValue;
pub(super) use self::labelled::Labelled;
use crate::machine::{CursorGone, Entry, EventId, Feed, Snapshot, State, StateMachine};
use crate::testing::Cluster;
use crate::testing::process::Program;

/// How many events the feed keeps.
pub(super) const FEED_LENGTH: usize = 4;

/// The possible sizes of an encoded [`Response`].
pub(super) const RESPONSE_BYTES: RangeInclusive<usize> = 16..=40;

#[derive(Debug)]
pub(super) struct Journal<const VERSION: u32> {
    content: Content,
    record: Record,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Content {
    /// The ids of the appended commands, in order.
    pub ids: Vec<u64>,
    pub alarm: Option<SystemTime>,
    /// Publishes the id of each labelled command.
    #[serde(default, skip_serializing_if = "Feed::is_empty")]
    feed: Feed<u64>,
    /// Makes the snapshots larger.
    pub ballast: Bytes,
    /// How often `apply` and `on_deadline` were called.
    calls: u64,
    #[serde(skip)]
    pub quirk: Arc<Mutex<Quirk>>,
    pub flaw: FlawedValue,
}

/// A misbehaviour of one process. A test sets it from outside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Quirk {
    #[default]
    None,
    FailsToLoadSnapshot,
    /// The responses contain this pid, so they differ from those of all other servers.
    Responds(Pid),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Response {
    /// The length of the journal, which lets the responses reveal the total order.
    pub position: usize,
    quirk: Option<Pid>,
    /// The two versions respond differently, as if the new one had added a field.
    version: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command<const VERSION: u32 = 1> {
    /// Appends an id. The bytes are padding.
    Append(u64, Bytes),
    SetAlarm(Duration),
    RaiseVersion,
    AddBallast(Bytes),
    DropBallast,
    AppendLabelled(Labelled<VERSION>),
    /// Is so short that a thousand of them fit into a small log.
    Nop,
}

impl<const VERSION: u32> Command<VERSION> {
    /// Returns the id that the command appends to the journal.
    pub(super) fn id(&self) -> Option<u64> {
        match *self {
            Self::Append(id, _) | Self::AppendLabelled(Labelled { id, .. }) => Some(id),
            _ => None,
        }
    }

    pub(super) fn required_version(&self) -> u32 {
        match self {
            Self::RaiseVersion | Self::AppendLabelled(Labelled { label: Some(_), .. }) => 1,
            _ => 0,
        }
    }
}

/// The entry of each call that any copy received, keyed by the number of the call.
pub(super) type Record = Arc<Mutex<BTreeMap<u64, Entry>>>;

impl<const VERSION: u32> Journal<VERSION> {
    pub(super) fn factory(record: &Record) -> impl FnMut() -> Self + use<VERSION> {
        let record = Arc::clone(record);
        move || Self { content: Content::default(), record: Arc::clone(&record) }
    }

    pub(super) fn program(record: &Record) -> Program {
        Program::new(Self::factory(record))
    }

    pub(super) fn content(&self) -> &Content {
        &self.content
    }

    fn check_call(&mut self, entry: &Entry) {
        assert!(entry.version <= VERSION, "an old program runs in an upgraded cluster");
        self.content.calls += 1;
        let mut record = self.record.lock();
        let first = record.entry(self.content.calls).or_insert_with(|| entry.clone());
        assert_eq!(first, entry, "two copies received different calls");
    }
}

impl<const VERSION: u32> StateMachine for Journal<VERSION> {
    type Command = Command<VERSION>;
    type Response = Response;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Self::Command, entry: &Entry) -> Response {
        self.check_call(entry);
        assert!(self.content.alarm.is_none_or(|time| time > entry.time), "an alarm is late");
        match command {
            Command::Append(id, _) => self.content.ids.push(id),
            Command::AppendLabelled(Labelled { id, label, .. }) => {
                assert!(label.is_none() || entry.version == 1, "a label has come too early");
                self.content.ids.push(id);
                self.content.feed.push(entry, id);
                self.content.feed.keep_last(FEED_LENGTH);
            }
            Command::SetAlarm(delay) => self.content.alarm = Some(entry.time + delay),
            Command::AddBallast(more) => {
                self.content.ballast = [&self.content.ballast[..], &more].concat().into();
            }
            Command::DropBallast => self.content.ballast.clear(),
            Command::Nop => {}
            Command::RaiseVersion => assert_eq!(entry.version, 1),
        }
        let quirk = match *self.content.quirk.lock() {
            Quirk::Responds(pid) => Some(pid),
            Quirk::None | Quirk::FailsToLoadSnapshot => None,
        };
        Response { position: self.content.ids.len(), quirk, version: VERSION }
    }

    fn required_version(command: &Self::Command) -> u32 {
        command.required_version()
    }

    fn frees_space(command: &Self::Command) -> bool {
        matches!(command, Command::DropBallast)
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.content.alarm
    }

    fn on_deadline(&mut self, entry: &Entry) {
        self.check_call(entry);
        assert!(self.content.alarm.take().unwrap() <= entry.time, "an alarm is early");
    }
}

impl<const VERSION: u32> State for Journal<VERSION> {
    fn snapshot(&self) -> Snapshot {
        self.content.snapshot()
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let quirk = Arc::clone(&self.content.quirk);
        if *quirk.lock() == Quirk::FailsToLoadSnapshot {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.content.restore(file)?;
        self.content.quirk = quirk;
        Ok(())
    }
}

/// Reads the copy of a running server of either version.
pub(super) fn read<R>(
    cluster: &Cluster<Journal<1>>,
    pid: Pid,
    read: impl FnOnce(&Content) -> R,
) -> R {
    let result = match cluster.servers[&pid].program {
        Some(_) => cluster.read_local_as(pid, |old: &Journal<0>| read(&old.content)),
        None => cluster.read_local(pid, |new| read(&new.content)),
    };
    result.unwrap()
}

/// What a reader of the feed gets.
pub(super) struct Page {
    pub events: Result<Vec<(EventId, u64)>, CursorGone>,
    pub last: EventId,
}

/// Reads the feed of a running server.
pub(super) fn read_feed(cluster: &Cluster<Journal<1>>, pid: Pid, cursor: EventId) -> Page {
    read(cluster, pid, |Content { feed, .. }| Page {
        events: feed.after(cursor, usize::MAX),
        last: feed.last(),
    })
}
