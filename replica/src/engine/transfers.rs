//! Snapshots on their way to followers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::engine::Engine;
use crate::engine::jobs::SnapshotJob;
use crate::engine::packet::Content;
use crate::entry::Position;
use crate::rules::Rule;

/// How many chunks are sent before the first one is confirmed.
const AHEAD: u64 = 4;

/// How long the leader waits for a confirmation before it offers the snapshot again.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long it waits after a chunk was lost.
const RETRY: Duration = Duration::from_millis(100);

/// The snapshots that this leader sends. The follower confirms each chunk once it is in its file. After
/// an interruption, the transfer continues at the last confirmed offset.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transfers {
    by_peer: BTreeMap<Pid, Transfer>,
    /// The followers that wait for an offer.
    requested: BTreeSet<Pid>,
    /// How many chunks the disk has not returned yet.
    reading: usize,
}

#[derive(Clone, Debug)]
struct Transfer {
    snapshot: Position,
    size: u64,
    /// The follower has the file up to this offset. `None` until it answers the offer.
    confirmed: Option<u64>,
    sent: u64,
    silence: Duration,
    patience: Duration,
}

/// A part of a snapshot that a follower needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChunkRequest {
    pub to: Pid,
    pub snapshot: Position,
    pub offset: u64,
    pub length: u64,
}

impl Engine {
    /// Offers the latest snapshot to the followers that need one, and reads their next chunks.
    pub(super) fn send_snapshots(&mut self) {
        // A follower would need the next snapshot as well.
        let is_outdated = self.is_capturing || self.is_snapshot_damaged;
        if let Some((snapshot, size)) = self.snapshot.filter(|_| !is_outdated) {
            while let Some(pid) = self.transfers.requested.pop_first() {
                self.transfers.begin(pid, snapshot, size);
                self.send(pid, Content::Offer { snapshot, size });
            }
        }
        let chunks = self.transfers.next_chunks(self.limits.chunk);
        self.transfers.reading += chunks.len();
        self.output.snapshots.extend(chunks.into_iter().map(SnapshotJob::Read));
    }

    pub(super) fn send_chunk(&mut self, request: ChunkRequest, data: Option<Bytes>) {
        let ChunkRequest { to, snapshot, offset, .. } = request;
        self.transfers.reading -= 1;
        self.snapshot_awaited = Duration::ZERO;
        match data {
            Some(data) => self.send(to, Content::Chunk { snapshot, offset, data }),
            None => self.abandon_transfer(to, snapshot),
        }
    }

    /// Ends the transfer of a snapshot that cannot be read, or that a follower has rejected. Unless a newer
    /// snapshot has replaced the file, the file may be damaged. Then the server writes a new one.
    pub(super) fn abandon_transfer(&mut self, to: Pid, snapshot: Position) {
        if self.transfers.by_peer.get(&to).is_some_and(|transfer| transfer.snapshot == snapshot) {
            let is_latest = self.snapshot.is_some_and(|(latest, _)| latest == snapshot);
            self.is_snapshot_damaged |= is_latest && !Rule::ReplaceDamagedSnapshot.is_off();
            self.transfers.end(to);
            self.consensus.snapshot_ended(to, None);
        }
    }
}

impl Transfers {
    /// Notes that a follower needs a snapshot.
    pub(crate) fn request(&mut self, to: Pid) {
        self.requested.insert(to);
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.reading > 0
    }

    fn begin(&mut self, to: Pid, snapshot: Position, size: u64) {
        let (silence, patience) = (Duration::ZERO, PATIENCE);
        self.by_peer
            .insert(to, Transfer { snapshot, size, confirmed: None, sent: 0, silence, patience });
    }

    /// Notes that a follower has a snapshot up to an offset. Returns whether it is complete.
    pub(crate) fn confirm(&mut self, from: Pid, snapshot: Position, offset: u64) -> bool {
        let is_current = |transfer: &&mut Transfer| transfer.snapshot == snapshot;
        let Some(transfer) = self.by_peer.get_mut(&from).filter(is_current) else { return false };
        if transfer.confirmed.is_none() || offset > transfer.sent {
            transfer.sent = offset;
        }
        if transfer.confirmed == Some(offset) {
            // A later chunk has arrived instead of the next one.
            transfer.patience = RETRY;
        }
        transfer.confirmed = Some(offset);
        transfer.silence = Duration::ZERO;
        let is_complete = offset >= transfer.size;
        if is_complete {
            self.by_peer.remove(&from);
        }
        is_complete
    }

    /// Notes that a chunk may not have reached a follower.
    pub(crate) fn note_lost(&mut self, to: Pid) {
        self.by_peer.entry(to).and_modify(|transfer| transfer.patience = RETRY);
    }

    /// Returns the chunks to send now. `chunk` is their size in bytes.
    fn next_chunks(&mut self, chunk: u64) -> Vec<ChunkRequest> {
        let mut requests = Vec::new();
        for (&to, transfer) in &mut self.by_peer {
            let Transfer { snapshot, size, confirmed: Some(confirmed), .. } = *transfer else {
                continue;
            };
            while transfer.sent < size && transfer.sent < confirmed + AHEAD * chunk {
                let (offset, length) = (transfer.sent, chunk.min(size - transfer.sent));
                requests.push(ChunkRequest { to, snapshot, offset, length });
                transfer.sent += length;
            }
        }
        requests
    }

    /// Ends the transfer to a server. Returns whether there was one.
    pub(crate) fn end(&mut self, to: Pid) -> bool {
        self.by_peer.remove(&to).is_some() | self.requested.remove(&to)
    }

    pub(crate) fn end_all(&mut self) {
        self.by_peer.clear();
        self.requested.clear();
    }

    /// Returns the followers that do not answer. Their transfers have ended.
    pub(crate) fn advance(&mut self, elapsed: Duration) -> Vec<Pid> {
        let mut silent = Vec::new();
        self.by_peer.retain(|&pid, transfer| {
            transfer.silence += elapsed;
            let is_silent = transfer.silence >= transfer.patience;
            if is_silent {
                silent.push(pid);
            }
            !is_silent
        });
        silent
    }
}
