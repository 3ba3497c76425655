//! The callers that wait for a snapshot.

use crossbeam_channel::Sender;

use super::shared::deliver;
use crate::event::Event;
use crate::id::Index;

/// Why a snapshot was not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The server knows no committed entry yet.
    #[error("the server has no state yet; see its status")]
    NoState,
    /// The snapshot has failed for this reason, such as a full disk.
    #[error("the snapshot cannot be written: {0}")]
    Failed(String),
    /// The snapshot takes longer. [`Event::Snapshot`] reports its end.
    #[error("the snapshot is not written yet; the server continues with it")]
    TimedOut,
    /// The server has stopped.
    #[error("the server has stopped")]
    Stopped,
}

pub(super) type SnapshotReply = Sender<Result<u64, SnapshotError>>;

/// Each caller, with the index that its snapshot must reach.
#[derive(Debug, Default)]
pub(super) struct SnapshotRequests(Vec<(Index, SnapshotReply)>);

impl SnapshotRequests {
    pub(super) fn push(&mut self, index: Option<Index>, reply: SnapshotReply) {
        match index {
            Some(index) => self.0.push((index, reply)),
            None => deliver(&reply, Err(SnapshotError::NoState)),
        }
    }

    pub(super) fn handle_event(&mut self, event: &Event) {
        self.0.retain(|(awaited, reply)| {
            let result = match event {
                Event::Snapshot(index) if Index(*index) >= *awaited => Ok(*index),
                Event::SnapshotFailed(cause) => Err(SnapshotError::Failed(cause.clone())),
                _ => return true,
            };
            deliver(reply, result);
            false
        });
    }
}
