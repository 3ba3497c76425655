//! How a follower gets a snapshot from its leader.

use raft_cluster::Pid;

use crate::engine::jobs::{ApplyJob, LogJob, SnapshotJob};
use crate::engine::packet::Content;
use crate::engine::turn::log_after;
use crate::engine::{Engine, Exclusion};
use crate::entry::Position;
use crate::rules::Rule;
use crate::snapshot::SnapshotHeader;

impl Engine {
    /// Returns whether the state machine still has to restore a snapshot from the leader. A further one
    /// would replace its file.
    pub(super) fn is_restoring(&self) -> bool {
        let is_restored = self.applied >= self.consensus.log().start().index;
        self.is_installing || !is_restored && !Rule::RestoreBeforeNext.is_off()
    }

    /// Answers a leader that offers a snapshot.
    pub(super) fn answer_offer(&mut self, from: Pid, snapshot: Position, size: u64) {
        if !self.consensus.needs(snapshot) {
            self.send(from, Content::Received { snapshot, offset: size });
        } else if !self.is_restoring() {
            let known = self.snapshot.map_or(0, |(latest, _)| latest.index);
            self.output.snapshots.push(SnapshotJob::Receive { from, snapshot, size, known });
        }
    }

    /// Uses a snapshot that has arrived.
    pub(super) fn take_snapshot(&mut self, from: Pid, size: u64, header: SnapshotHeader) {
        let snapshot = header.at;
        self.note_snapshot(snapshot, size);
        if self.consensus.needs(snapshot) {
            // The writes that the consensus has asked for come first, and no entries may follow them.
            self.consensus.step_down(snapshot.term);
            self.replicate();
            self.is_installing = true;
            self.output.log.push(LogJob::Install(header));
        } else {
            self.send(from, Content::Received { snapshot, offset: size });
        }
    }

    /// Continues after a snapshot that is on the disk, with an empty log after it.
    pub(super) fn install(&mut self, header: &SnapshotHeader) {
        self.is_installing = false;
        self.consensus.install(log_after(header));
        self.handed = header.at.index;
        self.since_snapshot = 0;
        if self.proposals.misses_responses(&header.sessions) {
            self.exclusion = Some(Exclusion::Removed);
        }
        self.proposals.install(&header.sessions);
        self.output.apply.push(ApplyJob::Restore(header.at));
        if let (Some(leader), Some((snapshot, size))) = (self.consensus.leader(), self.snapshot) {
            self.send(leader, Content::Received { snapshot, offset: size });
        }
    }
}
