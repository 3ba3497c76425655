//! What servers send to each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::checksum::Checksum;
use crate::consensus::message::{Message, Sender};
use crate::entry::{Position, SessionId};
use crate::membership::{Address, ClusterId, DiskId};

/// A message with the identities of both servers. A receiver drops packets that are for another
/// cluster or another data folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packet {
    /// The cluster of the sender, or `None` if it belongs to none yet.
    pub cluster: Option<ClusterId>,
    pub from: Sender,
    pub to: Receiver,
    /// The servers that have got the packet to forward it.
    pub passed: Vec<Pid>,
    pub content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receiver {
    pub pid: Pid,
    /// The data folder that the receiver has according to the sender's log.
    pub disk: Option<DiskId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Consensus(Message),
    Commands(Commands),
    Greeting(Greeting),
    /// Offers a snapshot of this size in bytes.
    Offer {
        snapshot: Position,
        size: u64,
    },
    Chunk {
        snapshot: Position,
        offset: u64,
        data: Bytes,
    },
    Target(TargetRequest),
    /// Asks the leader whether the sender was removed.
    AmIRemoved,
    /// The receiver is no member according to the entries up to this index.
    Removed {
        index: u64,
    },
    /// The sender has lost entries that it had acknowledged. The answer repeats its start number.
    Lost {
        start: u64,
    },
    /// The sender of `Lost` must not vote until it has all entries up to this position.
    Regain {
        start: u64,
        last: Position,
    },
    /// The latest checksums of what the sender's state machine has responded.
    Checksums {
        latest: Vec<Checksum>,
    },
    /// The snapshot has arrived with a wrong checksum.
    Rejected {
        snapshot: Position,
    },
    /// The sender has the snapshot up to this offset.
    Received {
        snapshot: Position,
        offset: u64,
    },
}

/// Commands that a follower passes to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    pub session: SessionId,
    /// The number of the first command.
    pub first: u64,
    /// The sender has the responses to all commands up to this number.
    pub answered: u64,
    pub commands: Vec<Bytes>,
}

/// Servers without a cluster greet the others, to found one or to find out that they were members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// The sender has an empty data folder. Its configuration lists these servers.
    Newcomer { listed: Vec<Pid> },
    /// The sender has no entries, but has belonged to a cluster. So it does not count for a new one.
    Returning,
    /// Answers a newcomer or a server of another cluster: the sender has a cluster.
    Member,
}

impl Packet {
    /// Returns whether the packet carries data that can delay other packets.
    pub(crate) fn is_bulk(&self) -> bool {
        use crate::consensus::message::Body;
        match &self.content {
            Content::Consensus(message) => {
                matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
            }
            Content::Commands(_) | Content::Chunk { .. } => true,
            _ => false,
        }
    }
}

/// Asks the leader to change the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetRequest {
    /// The id of the target that this one replaces. If another one came first, the request fails.
    pub before: u64,
    pub id: u64,
    pub servers: BTreeMap<Pid, Address>,
}
