//! The requests and results that a `Flusher` and the output thread exchange. `output/flushes.rs`
//! decides the result of each flush.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use crossbeam_channel::Sender;
use thiserror::Error;

use crate::diagnosis::{Diagnosis, because};
use crate::id::Pid;
use crate::report::{Loss, describe};

/// Why [`Server::flush`](crate::Server::flush) cannot confirm that the messages have arrived.
#[derive(Clone, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FlushError {
    /// Some messages have not arrived yet. The timeout has cancelled none of them, so do not send
    /// them again. You can call `flush` again, which also waits for what was sent meanwhile.
    ///
    /// If the error names no cause, one of these applies:
    ///
    /// - The peer reads slowly, drains or is in a deadlock.
    /// - The link has only just failed.
    /// - Your `tracing` subscriber blocks the server. The call then gives up 1 s after its timeout.
    #[error(
        "the flush to peer {pid} has timed out{}{}",
        name_blocker(*.blocked_by),
        because(.diagnosis.as_ref())
    )]
    #[non_exhaustive]
    TimedOut {
        /// The peer.
        pid: Pid,
        /// Why this server cannot talk to the peer, or `None` if it can.
        diagnosis: Option<Diagnosis>,
        /// Another peer, which [blocks the outbox](crate::Mailbox#backpressure) of the mailbox, and
        /// with it this flush.
        blocked_by: Option<Pid>,
    },
    /// Messages for the peer may have been lost, at any time since this server started. Every later
    /// flush to that peer fails too, even if you send the messages again. Only a new server starts
    /// without losses.
    #[error("messages for peer {pid} may be lost: {}", describe(.losses, &[]))]
    #[non_exhaustive]
    Lost {
        /// The peer.
        pid: Pid,
        /// The losses so far, with their counts.
        losses: Vec<Loss>,
    },
    /// The server had [begun to end](crate::Flusher#when-the-server-ends) before `flush` was
    /// called. A `send` at the moment when the server begins to end can succeed although its
    /// message is lost, so a later flush cannot confirm that all messages have arrived. The result
    /// of `finish` or `shutdown` says what else was lost.
    #[error("cannot flush to peer {pid}, because this server is ending or has ended")]
    #[non_exhaustive]
    Ended {
        /// The pid that was passed to `flush`.
        pid: Pid,
    },
    /// The pid belongs to this server itself, or the configuration does not list it. If the peer
    /// was [removed](crate::Server#removed-peers), its unacknowledged messages are returned.
    #[error("server {pid} is not a peer of this server")]
    #[non_exhaustive]
    NoSuchPeer {
        /// The pid that was passed to `flush`.
        pid: Pid,
    },
    /// This process was [forked](crate::Server#threads) after the server had started.
    #[error(
        "nothing reaches peer {pid}, because this process was forked after the start of the \
         server: fork first, and then start the server"
    )]
    #[non_exhaustive]
    Forked {
        /// The pid that was passed to `flush`.
        pid: Pid,
    },
}

fn name_blocker(peer: Option<Pid>) -> String {
    peer.map_or_else(String::new, |peer| format!(", because peer {peer} blocks the outbox"))
}

/// One call of `flush`.
#[derive(Debug)]
pub(crate) struct FlushRequest {
    pub(crate) pid: Pid,
    pub(crate) timeout: Duration,
    /// The channel for the result of the flush. If the output thread drops this sender without
    /// using it, the flushing thread takes its result from the [`FinalFlushResults`].
    pub(crate) result: Sender<Result<(), FlushError>>,
}

/// The results for flushes that the output thread no longer handles, because the server is ending
/// or has ended. Only the first value that the thread publishes counts, so the losses that it
/// publishes on exit do not replace an earlier `OutboxClosed`.
#[derive(Debug, Default)]
pub(crate) struct FinalFlushResults(OnceLock<FlushCutoff>);

#[derive(Debug)]
enum FlushCutoff {
    /// The server has closed an outbox that the application still had.
    OutboxClosed,
    /// The application had dropped its outboxes, and the output thread has exited.
    Losses(PeerLosses),
}

impl FinalFlushResults {
    pub(crate) fn publish_closed_outbox(&self) {
        self.0.get_or_init(|| FlushCutoff::OutboxClosed);
    }

    pub(crate) fn publish_losses(&self, losses: PeerLosses) {
        self.0.get_or_init(|| FlushCutoff::Losses(losses));
    }

    pub(crate) fn are_published(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns the result of a flush to `pid` that the output thread has left unanswered, because
    /// the server is ending or has ended.
    pub(crate) fn result(&self, pid: Pid) -> Result<(), FlushError> {
        match self.0.get() {
            Some(FlushCutoff::OutboxClosed) => Err(FlushError::Ended { pid }),
            Some(FlushCutoff::Losses(losses)) => losses.result(pid),
            // The output thread has panicked.
            None => Err(FlushError::Lost { pid, losses: vec![Loss::Failed] }),
        }
    }
}

/// The losses of each peer when the output thread exits.
#[derive(Debug)]
pub(crate) struct PeerLosses(pub(crate) BTreeMap<Pid, Vec<Loss>>);

impl PeerLosses {
    pub(crate) fn result(&self, pid: Pid) -> Result<(), FlushError> {
        match self.0.get(&pid) {
            None => Err(FlushError::NoSuchPeer { pid }),
            Some(losses) if losses.is_empty() => Ok(()),
            Some(losses) => Err(FlushError::Lost { pid, losses: losses.clone() }),
        }
    }
}
