//! Sends snapshots to followers.
//!
//! - At the end of each turn of the engine, transfers exist only for followers that need a
//!   snapshot. A server that stops being the leader has no followers, so all its transfers end.
//! - A file stays open only while a transfer uses it, because an open file occupies disk space even
//!   after it is deleted.
//! - `received <= next.offset <= size` holds for each transfer, whatever the follower claims in its
//!   responses.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::output::ReadJob;
use crate::engine::packet::{Chunk, ChunkResult};
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::{MemberId, SnapshotId};

/// Determines how long the leader waits for a stalled transfer of an outdated snapshot before it
/// gives up. The leader waits one election timeout for every `BYTES_PER_STALLED_TIMEOUT` bytes of
/// the snapshot, but at least `MIN_STALLED_TIMEOUTS` and at most `MAX_STALLED_TIMEOUTS`.
///
/// A large snapshot gets more time because it costs more to send again, and because the follower is
/// silent for longer while it verifies the file.
const BYTES_PER_STALLED_TIMEOUT: u64 = 1 << 20;
const MIN_STALLED_TIMEOUTS: u32 = 60;
const MAX_STALLED_TIMEOUTS: u32 = 1_200;

/// Sends chunks with a sliding window. It retransmits only when the follower reports a gap
/// (go-back-N).
///
/// If the leader takes a newer snapshot during a transfer, the transfer continues with the old
/// snapshot. The old file is deleted, but stays readable for as long as it is open. Afterwards, the
/// follower gets the entries between the two snapshots from the old log segments on the leader's
/// disk.
#[derive(Debug)]
pub(super) struct SnapshotSender {
    settings: Settings,
    transfers: BTreeMap<MemberId, SnapshotTransfer>,
    /// The snapshots whose files the read worker has open. The first read of a chunk opens a file,
    /// and `ReadJob::Close` closes it.
    open: Vec<SnapshotId>,
    chunks_requested: u64,
    chunks_read: u64,
}

#[derive(Debug)]
struct SnapshotTransfer {
    next: Chunk,
    /// How many bytes the follower has stored, or `None` before its first response. Each transfer
    /// begins with an offset request that asks for this number, so an interrupted transfer resumes
    /// where it stopped.
    received: Option<u64>,
    next_request: Timer,
    /// The time since the follower last stored further bytes, or `None` before its first response.
    stalled_for: Option<Duration>,
}

/// How a transfer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transferred {
    Intact,
    Corrupt,
}

impl SnapshotSender {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            transfers: BTreeMap::new(),
            open: Vec::new(),
            chunks_requested: 0,
            chunks_read: 0,
        }
    }

    pub(super) fn chunks_read(&self) -> u64 {
        self.chunks_read
    }

    pub(super) fn is_reading(&self) -> bool {
        self.chunks_read < self.chunks_requested
    }

    /// Returns whether any transfer has made progress within the last peer timeout.
    pub(super) fn is_advancing(&self) -> bool {
        let limit = self.settings.peer_timeout();
        self.transfers.values().any(|transfer| transfer.has_advanced_within(limit))
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        for transfer in self.transfers.values_mut() {
            transfer.next_request.tick(elapsed);
            if let Some(time) = &mut transfer.stalled_for {
                *time = time.saturating_add(elapsed);
            }
        }
    }

    /// Begins a transfer of `snapshot` to each of `followers` that has no transfer in progress.
    pub(super) fn begin(&mut self, followers: &[MemberId], snapshot: SnapshotId) {
        for &id in followers {
            let next = Chunk { snapshot, attempt: 0, offset: 0 };
            let transfer = SnapshotTransfer {
                next,
                received: None,
                next_request: Timer::default(),
                stalled_for: None,
            };
            self.transfers.entry(id).or_insert(transfer);
        }
    }

    /// Ends the transfers to all servers except `followers`. Also ends any stalled transfer of an
    /// outdated snapshot, because the transfer keeps the deleted snapshot file open, and its disk
    /// space cannot be freed until the file is closed.
    pub(super) fn retain(&mut self, followers: &[MemberId], latest: Option<SnapshotId>) {
        self.transfers.retain(|id, transfer| {
            let is_latest = Some(transfer.next.snapshot) == latest;
            let patience = self.settings.election_timeouts(transfer.max_stalled_timeouts());
            followers.contains(id) && (is_latest || transfer.has_advanced_within(patience))
        });
    }

    pub(super) fn handle_read(&mut self) {
        self.chunks_read += 1;
    }

    pub(super) fn handle_response(
        &mut self,
        from: MemberId,
        chunk: Chunk,
        result: ChunkResult,
    ) -> Option<Transferred> {
        let transfer = self.transfers.get_mut(&from)?;
        let end = match result {
            _ if chunk.snapshot != transfer.next.snapshot => return None,
            ChunkResult::Done => Transferred::Intact,
            ChunkResult::Corrupt => Transferred::Corrupt,
            ChunkResult::Received(bytes) => {
                let before = transfer.received;
                transfer.handle_received(chunk, bytes.min(chunk.snapshot.size));
                if transfer.received > before {
                    transfer.stalled_for = Some(Duration::ZERO);
                }
                return None;
            }
        };
        self.transfers.remove(&from);
        if end == Transferred::Corrupt {
            // End all other transfers of this snapshot too, so that the read worker closes the
            // suspect file. A replacement for the file may have the same snapshot id. If the old
            // file stayed open, the other followers would keep receiving chunks from it instead of
            // from the replacement.
            self.transfers.retain(|_, transfer| transfer.next.snapshot != chunk.snapshot);
        }
        Some(end)
    }

    /// Returns the jobs for the read worker: reading the chunks that can be sent next, and closing
    /// the snapshot files that no transfer uses any more.
    pub(super) fn poll_reads(&mut self) -> Vec<ReadJob> {
        let chunk_bytes = self.settings.chunk_bytes;
        let window_bytes = self.settings.chunks_in_flight * chunk_bytes;
        let mut jobs = Vec::new();
        for (&to, SnapshotTransfer { next, received, next_request, .. }) in &mut self.transfers {
            let window_end = received.map_or(0, |received| received + window_bytes);
            while next.offset < window_end.min(next.snapshot.size) {
                let length = chunk_bytes.min(next.snapshot.size - next.offset);
                jobs.push(ReadJob::Chunk { to, chunk: *next, length });
                if !self.open.contains(&next.snapshot) {
                    self.open.push(next.snapshot);
                }
                next.offset += length;
                *next_request = Timer::after(self.settings.heartbeat_interval());
            }
        }
        self.chunks_requested += jobs.len() as u64;
        self.open.retain(|&snapshot| {
            let is_used =
                self.transfers.values().any(|transfer| transfer.next.snapshot == snapshot);
            if !is_used {
                jobs.push(ReadJob::Close(snapshot));
            }
            is_used
        });
        jobs
    }

    /// Returns the offset requests to send. Each is an empty chunk that asks the follower how many
    /// bytes it has stored.
    ///
    /// They are held back while chunks are still being read from disk. Otherwise one could reach
    /// the follower before those chunks, and the leader would conclude from the response that the
    /// chunks were lost.
    pub(super) fn poll_offset_requests(&mut self) -> Vec<(MemberId, Chunk)> {
        let is_reading = self.is_reading();
        let mut requests = Vec::new();
        for (&to, transfer) in &mut self.transfers {
            let may_overtake = is_reading && transfer.received.is_some();
            if !may_overtake && transfer.next_request.fire(self.settings.heartbeat_interval()) {
                requests.push((to, transfer.next));
            }
        }
        requests
    }
}

impl SnapshotTransfer {
    fn max_stalled_timeouts(&self) -> u32 {
        let timeouts = self.next.snapshot.size / BYTES_PER_STALLED_TIMEOUT;
        let timeouts = u32::try_from(timeouts).unwrap_or(u32::MAX);
        timeouts.clamp(MIN_STALLED_TIMEOUTS, MAX_STALLED_TIMEOUTS)
    }

    fn has_advanced_within(&self, limit: Duration) -> bool {
        self.stalled_for.is_some_and(|time| time < limit)
    }

    fn handle_received(&mut self, chunk: Chunk, bytes: u64) {
        if chunk.attempt != self.next.attempt {
            return;
        }
        self.received = Some(bytes);
        if bytes < chunk.offset {
            self.next.attempt += 1;
            self.next.offset = bytes;
        } else {
            self.next.offset = self.next.offset.max(bytes);
        }
    }
}

#[cfg(test)]
impl SnapshotSender {
    /// Checks the transfers against the jobs in flight. `open_files` are the snapshots that the
    /// read worker was asked to read, and has not been asked to close yet.
    pub(super) fn check_invariants(
        &self,
        jobs: usize,
        open_files: &[SnapshotId],
        raft: &crate::consensus::Raft,
    ) {
        let reading = self.chunks_requested - self.chunks_read;
        assert_eq!(reading, jobs as u64, "the reads of chunks are miscounted");
        for (follower, SnapshotTransfer { next, received, .. }) in &self.transfers {
            let is_needed = raft.progress().any(|(id, it)| id == *follower && it.needs_snapshot());
            assert!(is_needed, "{follower} receives a snapshot that it does not need");
            assert!(*received <= Some(next.offset), "{follower} receives a chunk that it stored");
            assert!(next.offset <= next.snapshot.size, "{next:?} is beyond its file");
        }
        for file in open_files {
            let is_used = self.transfers.values().any(|transfer| transfer.next.snapshot == *file);
            assert!(is_used, "{file:?} stays open without a transfer");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Index, LogId, Term};

    const FOLLOWER: MemberId = MemberId(2);
    const SNAPSHOT: SnapshotId =
        SnapshotId { last: LogId { term: Term(1), index: Index(9) }, size: 65 };
    const FIRST: Chunk = Chunk { snapshot: SNAPSHOT, attempt: 0, offset: 0 };

    fn sender() -> SnapshotSender {
        let mut sender = SnapshotSender::new(Settings { chunk_bytes: 10, ..Settings::default() });
        sender.begin(&[FOLLOWER], SNAPSHOT);
        assert!(sender.poll_reads().is_empty());
        assert_eq!(sender.poll_offset_requests(), [(FOLLOWER, FIRST)]);
        sender
    }

    /// Answers the chunk at an offset. Returns the offsets and lengths of the next chunks.
    fn respond(sender: &mut SnapshotSender, offset: u64, received: u64) -> Vec<(u64, u64)> {
        sender.handle_response(
            FOLLOWER,
            Chunk { offset, ..FIRST },
            ChunkResult::Received(received),
        );
        let summarize = |job| match job {
            ReadJob::Chunk { chunk, length, .. } => (chunk.offset, length),
            other => panic!("unexpected {other:?}"),
        };
        sender.poll_reads().into_iter().map(summarize).collect()
    }

    #[test]
    fn a_transfer_resumes_with_a_sliding_window() {
        let mut sender = sender();
        assert_eq!(respond(&mut sender, 0, 20), [(20, 10), (30, 10), (40, 10), (50, 10)]);
        assert_eq!(respond(&mut sender, 20, 30), [(60, 5)]);
        assert_eq!(respond(&mut sender, 30, u64::MAX), []);
    }

    #[test]
    fn a_replaced_snapshot_stays_open_only_while_its_transfer_advances() {
        let patience = Duration::from_secs(30);
        let newer = Some(SnapshotId { size: 1, ..SNAPSHOT });
        let mut sender = sender();
        respond(&mut sender, 0, 0);
        sender.tick(patience / 2);
        sender.retain(&[FOLLOWER], newer);
        assert_eq!(respond(&mut sender, 0, 10), [(40, 10)]);
        sender.tick(patience);
        sender.retain(&[FOLLOWER], newer);
        assert!(matches!(sender.poll_reads()[..], [ReadJob::Close(SNAPSHOT)]));
        assert!(sender.poll_reads().is_empty());
    }

    #[test]
    fn corruption_closes_a_snapshot_although_another_follower_receives_it() {
        let mut sender = sender();
        sender.begin(&[MemberId(3)], SNAPSHOT);
        respond(&mut sender, 0, 0);
        sender.handle_response(FOLLOWER, FIRST, ChunkResult::Corrupt);
        assert!(matches!(sender.poll_reads()[..], [ReadJob::Close(SNAPSHOT)]));
    }

    #[test]
    fn a_gap_causes_one_retransmission() {
        let mut sender = sender();
        let window = respond(&mut sender, 0, 0);
        assert_eq!(respond(&mut sender, 10, 0), window);
        assert_eq!(respond(&mut sender, 20, 0), []);
    }

    #[test]
    fn a_timeout_causes_only_an_offset_request_behind_the_chunks() {
        let mut sender = sender();
        let window = respond(&mut sender, 0, 0);
        sender.tick(Duration::MAX);
        assert!(sender.poll_reads().is_empty());
        assert_eq!(sender.poll_offset_requests(), []);
        for _ in window {
            sender.handle_read();
        }
        assert_eq!(sender.poll_offset_requests(), [(FOLLOWER, Chunk { offset: 40, ..FIRST })]);
    }

    #[test]
    fn only_a_response_about_its_snapshot_ends_a_transfer() {
        let mut sender = sender();
        let other = Chunk { snapshot: SnapshotId { size: 1, ..SNAPSHOT }, ..FIRST };
        let ends = [other, FIRST, FIRST]
            .map(|chunk| sender.handle_response(FOLLOWER, chunk, ChunkResult::Done));
        assert_eq!(ends, [None, Some(Transferred::Intact), None]);
    }
}
