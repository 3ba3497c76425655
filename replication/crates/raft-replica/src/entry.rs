//! The entries of the replicated log.

mod batch;
mod terms;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use self::batch::{CommandBatch, ENTRY_OVERHEAD, INDEX_OVERHEAD, OpenBatch};
#[cfg(test)]
pub(crate) use self::terms::MAX_TERMS;
pub(crate) use self::terms::Terms;
use crate::id::{Index, LogId, MemberId, SessionId, Term};
use crate::membership::{Key, Membership, Origin};
use crate::timestamp::Timestamp;

/// The bytes that an entry without commands counts for. It needs no allocation, but the log may
/// have twice the slots that it uses. Deadlines can fill a log with such entries.
pub(crate) const EMPTY_ENTRY_BYTES: usize = 208;
const _: () = assert!(2 * size_of::<LogEntry>() <= EMPTY_ENTRY_BYTES);

/// The state that a member keeps on its disk, together with its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct HardState {
    pub term: Term,
    /// The candidate that this member voted for in this term.
    pub vote: Option<MemberId>,
}

/// An entry of the log. It takes one index for each of its commands, and its id names the last of
/// them.
///
/// An entry is never split, so an index in the middle of an entry is never sent, acknowledged,
/// committed or compacted.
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
    /// An idle proposer received the responses up to this sequence number.
    Acknowledge {
        session: SessionId,
        sequence: u64,
    },
    /// Marks a session, since a quorum responded differently from its process.
    MarkDiverged(SessionId),
}

/// Opens the session of a process.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OpenSession {
    pub session: SessionId,
    /// The current session of the member. If its session is a different one, the entry changes
    /// nothing.
    pub replaces: Option<SessionId>,
    /// The public key that the process uses.
    pub key: Option<Key>,
    /// The `VERSION` of its program.
    pub version: u32,
    /// The newest version of the protocol that it speaks. A later release can tell from this when
    /// all members understand a new kind of entry.
    pub protocol: u8,
}

/// A batch of commands, with the numbers that ensure that it is applied exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Command {
    pub session: SessionId,
    /// The number of the batch within its session. The first one is 1.
    pub sequence: u64,
    /// The proposer received the responses up to this sequence number.
    pub acknowledged: u64,
    pub body: CommandBatch,
}

impl Payload {
    /// Returns how many indexes the entry takes.
    pub(crate) fn width(&self) -> u64 {
        if let Self::Command(command) = self { command.body.count().into() } else { 1 }
    }
}

impl LogEntry {
    /// Returns the index of the entry before this one.
    pub(crate) fn previous_index(&self) -> Index {
        self.id.index.saturating_sub(self.payload.width())
    }

    /// Returns an entry with the first commands of this batch, unless `count` is 0.
    ///
    /// Only a restore may put the result into a log, since the logs of a running cluster must
    /// match.
    pub(crate) fn beginning(&self, count: usize) -> Option<Self> {
        let Payload::Command(command) = &self.payload else { return None };
        let positions: Vec<usize> = (0..count).collect();
        let body = command.body.select(&positions)?;
        Some(Self {
            id: LogId { term: self.id.term, index: self.previous_index() + count as u64 },
            time: self.time,
            payload: Payload::Command(Command { body, ..*command }),
        })
    }

    /// Adds this entry to the terms of the committed log.
    ///
    /// A restored cluster forgets the entries of its backup. A follower would take their members,
    /// addresses and keys.
    pub(crate) fn add_to(&self, terms: &mut Terms) {
        match self.origin() {
            Some(_) => *terms = Terms::only(self.id),
            None => terms.push(self.id),
        }
    }

    /// Returns the origin of a restored cluster, if this is its first entry.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let Payload::Membership(membership) = &self.payload else { return None };
        (membership.origin.index == self.id.index).then_some(membership.origin)
    }

    /// Returns whether a member waits for the commit of this entry.
    pub(crate) fn is_awaited_by(&self, member: MemberId) -> bool {
        !matches!(&self.payload, Payload::Command(command) if command.session.member != member)
    }

    /// Returns about how many bytes the entry takes in memory. The limits of logs, windows and
    /// packets count these.
    pub(crate) fn size(&self) -> usize {
        match &self.payload {
            Payload::Command(command) => command.body.size(),
            _ => self.size_on_disk() - INDEX_OVERHEAD + EMPTY_ENTRY_BYTES,
        }
    }

    /// Returns about how many bytes the entry takes on the disk.
    pub(crate) fn size_on_disk(&self) -> usize {
        match &self.payload {
            Payload::Command(command) => command.body.size() - ENTRY_OVERHEAD,
            Payload::Membership(membership) => INDEX_OVERHEAD + membership.members.len() * 16,
            _ => INDEX_OVERHEAD,
        }
    }
}

#[cfg(test)]
impl OpenSession {
    /// Returns the opening of a process without a key, and with version 0.
    pub(crate) fn of(session: SessionId, replaces: Option<SessionId>) -> Self {
        Self { session, replaces, key: None, version: 0, protocol: 1 }
    }
}

#[cfg(test)]
impl Payload {
    /// Returns a batch that acknowledges no response.
    pub(crate) fn command(
        session: SessionId,
        sequence: u64,
        body: impl Into<CommandBatch>,
    ) -> Self {
        Self::Command(Command { session, sequence, acknowledged: 0, body: body.into() })
    }
}
