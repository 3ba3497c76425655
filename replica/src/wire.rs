//! The bytes of packets.
//!
//! | value | bytes |
//! |---|---|
//! | packet | [`VERSION`], cluster, sender, disk of the receiver, number of the content, its fields |
//! | message of the consensus | term, number of the body, its fields |
//!
//! The fields have the order of the types, and the bytes of [`codec`](crate::codec).

use bytes::{Buf, BufMut, Bytes};

use crate::checksum::Checksum;
use crate::codec::{Codec, Malformed, fields};
use crate::consensus::message::{Ballot, Body, Message, Sender, VoteReply, VoteRequest};
use crate::engine::packet::{Commands, Content, Greeting, Packet, Receiver, TargetRequest};
use crate::entry::{LogEntry, Position};

/// The version of the protocol. All servers of a cluster must use the same one.
const VERSION: u8 = 3;

impl Packet {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(64 + self.content.data_size());
        bytes.put_u8(VERSION);
        self.encode(&mut bytes);
        bytes.into()
    }

    pub(crate) fn from_bytes(mut bytes: Bytes) -> Result<Self, Malformed> {
        if bytes.try_get_u8() != Ok(VERSION) {
            return Err(Malformed);
        }
        let packet = Self::decode(&mut bytes)?;
        let is_valid = bytes.is_empty() && are_entries_in_order(&packet.content);
        if is_valid { Ok(packet) } else { Err(Malformed) }
    }
}

impl Content {
    /// Returns about how many bytes the entries, commands or data take.
    fn data_size(&self) -> usize {
        match self {
            Self::Consensus(Message { body: Body::Append { entries, .. }, .. }) => {
                entries.iter().map(LogEntry::size).sum()
            }
            Self::Commands(commands) => {
                commands.commands.iter().map(|command| command.len() + 4).sum()
            }
            Self::Chunk { data, .. } => data.len(),
            _ => 0,
        }
    }
}

fields!(Packet { cluster, from, to, passed, content });
fields!(Receiver { pid, disk });
fields!(Sender { pid, disk });
fields!(Commands { session, first, answered, commands });
fields!(Checksum { first, last, value });
fields!(TargetRequest { before, id, servers });
fields!(VoteRequest { ballot, term, last, is_transfer });
fields!(VoteReply { ballot, term, is_granted });

impl Codec for Message {
    fn encode(&self, to: &mut impl BufMut) {
        self.term.encode(to);
        self.body.encode(to);
    }

    fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self { term: Codec::decode(from)?, body: Codec::decode(from)? })
    }
}

impl Codec for bool {
    fn encode(&self, to: &mut impl BufMut) {
        to.put_u8(u8::from(*self));
    }

    fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        match from.try_get_u8() {
            Ok(0) => Ok(false),
            Ok(1) => Ok(true),
            _ => Err(Malformed),
        }
    }
}

impl Codec for Ballot {
    fn encode(&self, to: &mut impl BufMut) {
        (*self == Self::Binding).encode(to);
    }

    fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(if bool::decode(from)? { Self::Binding } else { Self::Preliminary })
    }
}

/// Implements [`Codec`] for an enum: the number of the variant, then its fields.
macro_rules! variants {
    ($type:ident { $($number:literal $variant:ident $shape:tt [$($field:ident)*])+ }) => {
        impl Codec for $type {
            fn encode(&self, to: &mut impl BufMut) {
                match self {
                    $(Self::$variant $shape => {
                        to.put_u8($number);
                        $($field.encode(to);)*
                    })+
                }
            }

            fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
                match from.try_get_u8() {
                    $(Ok($number) => {
                        $(let $field = Codec::decode(from)?;)*
                        Ok(Self::$variant $shape)
                    })+
                    _ => Err(Malformed),
                }
            }
        }
    };
}

variants!(Content {
    0 Consensus (message) [message]
    1 Commands (commands) [commands]
    2 Greeting (greeting) [greeting]
    3 Offer { snapshot, size } [snapshot size]
    4 Chunk { snapshot, offset, data } [snapshot offset data]
    5 Received { snapshot, offset } [snapshot offset]
    6 Target (request) [request]
    7 Removed { index } [index]
    8 Lost { start } [start]
    9 Regain { start, last } [start last]
    10 AmIRemoved {} []
    11 Checksums { latest } [latest]
    12 Rejected { snapshot } [snapshot]
});

variants!(Greeting {
    0 Newcomer { listed } [listed]
    1 Member {} []
    2 Returning {} []
});

variants!(Body {
    0 VoteRequest (request) [request]
    1 VoteReply (reply) [reply]
    2 Append { round, previous, entries, commit } [round previous entries commit]
    3 Appended { round, durable, received } [round durable received]
    4 Diverged { round, hint } [round hint]
    5 Outdated {} []
    6 ReadRequest { id } [id]
    7 ReadReply { id, index } [id index]
    8 TransferRequest { to_pid } [to_pid]
    9 StandNow {} []
});

/// Returns whether the entries of a message follow each other. The log relies on this.
fn are_entries_in_order(content: &Content) -> bool {
    let Content::Consensus(Message { body: Body::Append { previous, entries, .. }, .. }) = content
    else {
        return true;
    };
    let follows =
        |before: Position, at: Position| at.index == before.index + 1 && at.term >= before.term;
    let before = std::iter::once(*previous).chain(entries.iter().map(|entry| entry.at));
    before.zip(entries).all(|(before, entry)| follows(before, entry.at))
}

#[cfg(test)]
mod tests {
    use raft_cluster::Pid;

    use super::*;
    use crate::entry::{Payload, Timestamp};
    use crate::membership::{ClusterId, DiskId};

    fn packet(content: Content) -> Packet {
        let from = Sender { pid: Pid::new(3), disk: DiskId(33) };
        let to = Receiver { pid: Pid::new(1), disk: None };
        Packet { cluster: Some(ClusterId(7)), from, to, passed: vec![Pid::new(2)], content }
    }

    fn append(indexes: &[u64]) -> Packet {
        let entry = |&index: &u64| {
            let at = Position { term: 2, index };
            LogEntry { at, time: Timestamp(5), payload: Payload::Empty }
        };
        let entries = indexes.iter().map(entry).collect();
        let previous = Position { term: 1, index: 4 };
        let body = Body::Append { round: 8, previous, entries, commit: 3 };
        packet(Content::Consensus(Message { term: 2, body }))
    }

    fn examples() -> Vec<Packet> {
        let position = Position { term: 300, index: 70_000 };
        let message = |body| Content::Consensus(Message { term: 300, body });
        let request =
            VoteRequest { ballot: Ballot::Binding, term: 9, last: position, is_transfer: true };
        let reply = VoteReply { ballot: Ballot::Preliminary, term: 9, is_granted: false };
        let contents = [
            message(Body::VoteRequest(request)),
            message(Body::VoteReply(reply)),
            message(Body::Appended { round: 8, durable: 1, received: 2 }),
            message(Body::Diverged { round: 8, hint: position }),
            message(Body::Outdated),
            message(Body::ReadRequest { id: 1 << 40 }),
            message(Body::ReadReply { id: 1 << 40, index: 2 }),
            message(Body::TransferRequest { to_pid: Pid::new(9) }),
            message(Body::StandNow),
            Content::Greeting(Greeting::Newcomer { listed: vec![Pid::new(1), Pid::new(2)] }),
            Content::Greeting(Greeting::Member),
            Content::Greeting(Greeting::Returning),
            Content::Offer { snapshot: position, size: 1 << 30 },
            Content::Chunk { snapshot: position, offset: 5, data: Bytes::from_static(b"data") },
            Content::Received { snapshot: position, offset: 5 },
            Content::Target(TargetRequest { before: 1, id: 2, servers: [].into() }),
            Content::Removed { index: 3 },
            Content::Rejected { snapshot: position },
            Content::Lost { start: 2 },
            Content::AmIRemoved,
            Content::Regain { start: 2, last: position },
            Content::Checksums { latest: vec![Checksum { first: 1, last: 9, value: 1 << 60 }] },
        ];
        contents.map(packet).into_iter().chain([append(&[5, 6])]).collect()
    }

    #[test]
    fn packets_survive_and_incomplete_ones_are_refused() {
        for packet in examples() {
            let bytes = packet.to_bytes();
            assert_eq!(Packet::from_bytes(bytes.clone()), Ok(packet));
            for length in 0..bytes.len() {
                assert_eq!(Packet::from_bytes(bytes.slice(..length)), Err(Malformed));
            }
        }
    }

    #[test]
    fn entries_with_a_gap_are_refused() {
        for indexes in [&[5, 7][..], &[4], &[6], &[5, 5]] {
            assert_eq!(
                Packet::from_bytes(append(indexes).to_bytes()),
                Err(Malformed),
                "{indexes:?}"
            );
        }
    }
}
