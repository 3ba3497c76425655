//! The entries of the replicated log.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::id::{LogId, MemberId, SessionId};
use crate::membership::{Key, Membership};

/// The approximate size of an entry without its content, in bytes.
pub(crate) const ENTRY_OVERHEAD: usize = 64;

/// The state that a member keeps on its disk, together with its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct HardState {
    pub term: u64,
    /// The candidate that has this member's vote in this term.
    pub vote: Option<MemberId>,
}

/// A point in time, in microseconds since 1970.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct Timestamp(#[serde(with = "postcard::fixint::le")] pub u64);

impl Timestamp {
    #[expect(clippy::disallowed_methods, reason = "entries carry the time of day")]
    pub(crate) fn wall_clock() -> Self {
        // A clock before 1970 is just another wrong clock.
        Self::after_epoch(SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO))
    }

    pub(crate) fn after_epoch(time: Duration) -> Self {
        Self(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    pub(crate) fn since_epoch(self) -> Duration {
        Duration::from_micros(self.0)
    }

    pub(crate) fn to_system_time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.since_epoch()
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub id: LogId,
    pub time: Timestamp,
    pub payload: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// Changes nothing. Each leader begins with such an entry.
    Noop,
    /// Changes the members, as soon as the entry is in the log.
    Membership(Arc<Membership>),
    OpenSession(Arc<OpenSession>),
    Command(Command),
    /// An idle proposer has the responses up to this sequence number.
    Acknowledge {
        session: SessionId,
        sequence: u64,
    },
}

/// Opens the session of a process.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OpenSession {
    pub session: SessionId,
    /// The current session of the member. If it has another one, the entry changes nothing.
    pub replaces: Option<SessionId>,
    /// The public key that the process uses.
    pub key: Option<Key>,
    /// The `VERSION` of its program.
    pub version: u32,
}

/// A command, with the numbers that ensure that it is applied exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Command {
    pub session: SessionId,
    /// The number of the command within its session. The first one is 1.
    pub sequence: u64,
    /// The proposer has the responses up to this sequence number.
    pub acknowledged: u64,
    pub body: EncodedCommand,
}

/// A command of the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EncodedCommand {
    /// The version that the command requires. Older programs cannot decode the bytes.
    pub version: u32,
    #[serde(with = "encoding::shared")]
    pub bytes: Bytes,
}

#[cfg(test)]
impl<B: Into<Bytes>> From<B> for EncodedCommand {
    fn from(bytes: B) -> Self {
        Self { version: 0, bytes: bytes.into() }
    }
}

impl LogEntry {
    /// Returns whether a member waits for the commit of this entry.
    pub(crate) fn is_awaited_by(&self, member: MemberId) -> bool {
        !matches!(&self.payload, Payload::Command(command) if command.session.member != member)
    }

    /// Returns about how many bytes the entry takes in memory, in a message and on the disk.
    pub(crate) fn size(&self) -> usize {
        match &self.payload {
            Payload::Command(command) => ENTRY_OVERHEAD + command.body.bytes.len(),
            Payload::Membership(membership) => ENTRY_OVERHEAD + membership.members.len() * 16,
            _ => ENTRY_OVERHEAD,
        }
    }
}
