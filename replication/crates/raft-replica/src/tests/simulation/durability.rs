//! Checks that no vote and no acknowledgement leaves a server before it is synced to its disk.

use std::collections::BTreeMap;

use super::*;
use crate::consensus::{Body, Message, Raft, VoteKind};
use crate::encoding::encode;
use crate::engine::packet::{Content, Packet};
use crate::entry::{HardState, LogEntry};
use crate::id::{Index, LogId, MemberId, Term};
use crate::storage::{Recovered, SimulatedDisk, inspect};

/// The synced data of each process, by pid and start number.
#[derive(Default)]
pub(super) struct Durability {
    processes: BTreeMap<(Pid, u64), Synced>,
}

/// The data that was last found on a disk. Only a new promise needs another look.
struct Synced {
    disk: SimulatedDisk,
    state: HardState,
    entry: LogId,
    /// The segment that contains that entry.
    segment: String,
    /// The offset of the entry in its segment.
    offset: usize,
}

impl Durability {
    pub(super) fn check(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        raft: &Raft,
        packets: &[(Pid, Packet)],
    ) {
        let server = &cluster.servers[&pid];
        let synced =
            self.processes.entry((pid, server.starts)).or_insert_with(|| Synced::new(&server.disk));
        if raft.is_leader() && raft.durable() > Index(0) {
            // A leader counts its own vote and its own entries.
            synced.check_vote(raft, HardState { term: raft.term(), vote: Some(raft.id()) });
            if let Some(entry) = raft.log().get(raft.durable()) {
                synced.check_entry(raft, raft.term(), entry.id);
            }
        }
        for (_, packet) in packets.iter().filter(|(_, packet)| packet.from.member == raft.id()) {
            let Content::Raft(Message { term, ref body }) = packet.content else { continue };
            match *body {
                Body::RequestVoteResponse { kind, term, is_granted: true, .. }
                    if kind != VoteKind::PreVote =>
                {
                    synced.check_vote(raft, HardState { term, vote: packet.to_member });
                }
                Body::AppendEntriesResponse { durable, .. } if durable.index > Index(0) => {
                    synced.check_entry(raft, term, durable);
                }
                // An entry of another term may not be the leader's, and commits nothing.
                Body::HeartbeatResponse { durable, .. } if durable.term == term => {
                    synced.check_entry(raft, term, durable);
                }
                _ => {}
            }
        }
    }
}

impl Synced {
    fn new(disk: &SimulatedDisk) -> Self {
        Self {
            disk: disk.clone(),
            state: HardState::default(),
            entry: LogId::default(),
            segment: String::new(),
            offset: 0,
        }
    }

    fn check_vote(&mut self, raft: &Raft, vote: HardState) {
        if self.state != vote {
            let state = self.recover(raft).state;
            assert!(state == vote || state.term > vote.term, "{vote:?} is not durable: {state:?}");
        }
    }

    fn check_entry(&mut self, raft: &Raft, term: Term, id: LogId) {
        let is_known = id.term == self.entry.term && id.index <= self.entry.index;
        if is_known && self.state.term == term {
            return;
        }
        self.entry = id;
        let entry = raft.log().get(id.index).filter(|entry| entry.id == id);
        if self.state.term == term && entry.is_some_and(|entry| self.find(raft.id(), entry)) {
            return;
        }
        let Recovered { state, snapshot, entries, .. } = self.recover(raft);
        assert!(state.term >= term, "term {term} is not durable: {state:?}");
        // The leader of a later term may have replaced the entry. Its term can first reach the disk
        // in a snapshot.
        let compacted = snapshot.map_or(LogId::default(), |snapshot| snapshot.last);
        let is_replaced = state.term.max(compacted.term) > term || compacted.index >= id.index;
        assert!(is_replaced || entries.iter().any(|entry| entry.id == id), "{id:?} is not durable");
    }

    /// Looks for the bytes of an entry, behind those of the last one. This is much faster than a
    /// recovery.
    fn find(&mut self, member: MemberId, entry: &LogEntry) -> bool {
        let prefix = member.to_string();
        let mut bytes = Vec::new();
        encode(entry, &mut bytes);
        let is_later_segment = |name: &str| {
            *name >= *self.segment && name.starts_with(&prefix) && name.ends_with(".log")
        };
        for (name, content) in self.disk.durable_files(is_later_segment) {
            let from = if name == self.segment { self.offset } else { 0 };
            let is_at = |&at: &usize| content[at] == bytes[0] && content[at..].starts_with(&bytes);
            if let Some(at) = (from..content.len()).find(is_at) {
                self.segment = name;
                self.offset = at;
                return true;
            }
        }
        false
    }

    fn recover(&mut self, raft: &Raft) -> Recovered {
        let recovered = recover(&self.disk.durable_copy(), raft.id())
            .expect("a power cut would cause corruption");
        self.state = recovered.state;
        recovered
    }
}

/// Returns the data of a member on the copy of a disk, or `None` if it is corrupt or missing.
pub(super) fn recover(copy: &SimulatedDisk, member: MemberId) -> Option<Recovered> {
    let prefix = member.to_string();
    let others =
        copy.names().into_iter().filter(|name| name != "identity" && !name.starts_with(&prefix));
    for name in others {
        copy.remove(&name);
    }
    let recovered = inspect(copy.start_process()).ok()?.recovered;
    (recovered.member == member && recovered.corruption.is_none()).then_some(recovered)
}
