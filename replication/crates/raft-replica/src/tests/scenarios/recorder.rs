//! The state machine of the scenarios.

use std::io::{self, Read};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::machine::{Entry, Snapshot, State, StateMachine};

/// The id of the commands that count as freeing space.
pub(super) const FREEING: u64 = 1 << 40;

/// Records the ids of all commands.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorder {
    pub ids: Vec<u64>,
    /// The entries of the commands that this process applied.
    pub entries: Vec<Entry>,
    /// The id of a command that gets a wrong response.
    pub diverges_at: Option<u64>,
    /// If set, a deadline is due this long after each call of `on_deadline`.
    pub timer_interval: Option<Duration>,
    /// The times at which this process called `on_deadline`.
    pub deadlines: Vec<SystemTime>,
    pub fails_to_restore: bool,
    pub panics_in_snapshot: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Command {
    pub id: u64,
    pub padding: String,
    /// The response is the id, padded to this size.
    pub response_bytes: u16,
}

impl Command {
    pub(super) fn sized(id: u64, bytes: usize) -> Self {
        Self { id, padding: " ".repeat(bytes), response_bytes: 0 }
    }

    pub(super) fn encode(&self) -> Bytes {
        postcard::to_vec(self).unwrap().into()
    }

    pub(super) fn response(&self) -> Bytes {
        let mut response = self.id.to_le_bytes().to_vec();
        response.resize(response.len().max(self.response_bytes.into()), 0);
        response.into()
    }
}

impl From<u64> for Command {
    fn from(id: u64) -> Self {
        Self::sized(id, 4)
    }
}

impl StateMachine for Recorder {
    type Command = Bytes;
    type Response = Bytes;

    fn apply(&mut self, command: Bytes, entry: &Entry) -> Bytes {
        // Forged packets can carry anything.
        let command: Command = postcard::from_bytes(&command).unwrap_or_default();
        self.ids.push(command.id);
        self.entries.push(entry.clone());
        if self.diverges_at == Some(command.id) { Bytes::new() } else { command.response() }
    }

    fn deadline(&self) -> Option<SystemTime> {
        let last = self.deadlines.last().unwrap_or(&SystemTime::UNIX_EPOCH);
        Some(*last + self.timer_interval?)
    }

    fn on_deadline(&mut self, entry: &Entry) {
        self.deadlines.push(entry.time);
    }

    fn frees_space(command: &Bytes) -> bool {
        matches!(postcard::take_from_bytes(command), Ok((FREEING, _)))
    }
}

impl State for Recorder {
    fn snapshot(&self) -> Snapshot {
        assert!(!self.panics_in_snapshot, "no snapshot today");
        let bytes: Vec<u8> = self.ids.iter().flat_map(|id| id.to_le_bytes()).collect();
        Snapshot::new(move |file| file.write_all(&bytes))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        if self.fails_to_restore {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        self.ids = bytes.chunks(8).map(|id| u64::from_le_bytes(id.try_into().unwrap())).collect();
        Ok(())
    }
}

impl Recorder {
    /// Returns a factory that gives this machine to the `nth` process of a cluster, and plain ones
    /// to the others.
    pub(super) fn for_process(self, nth: u32) -> impl FnMut() -> Self {
        let mut started = 0;
        move || {
            started += 1;
            if started == nth { self.clone() } else { Self::default() }
        }
    }
}
