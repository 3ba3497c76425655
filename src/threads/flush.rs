//! What a caller of `Server::flush` and the output thread exchange. `output/flushes.rs` decides the
//! result of each call.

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
    /// If there is no diagnosis, the peer reads slowly or drains, another peer
    /// [blocks an outbox](crate::Event::Stalled), or the link has only just failed.
    #[error("the flush to peer {pid} has timed out{}", because(.diagnosis.as_ref()))]
    #[non_exhaustive]
    TimedOut {
        /// The peer.
        pid: Pid,
        /// Why this server cannot talk to the peer, or `None` if it can.
        diagnosis: Option<Diagnosis>,
    },
    /// Messages for the peer may have been lost, at any time since this server started. Every later
    /// flush to that peer fails too, even if you send the messages again.
    #[error("messages for peer {pid} may be lost: {}", describe(.losses, &[]))]
    #[non_exhaustive]
    Lost {
        /// The peer.
        pid: Pid,
        /// The losses so far, with their counts.
        losses: Vec<Loss>,
    },
    /// The pid belongs to this server itself, or the configuration does not list it. If the peer
    /// was [removed](crate::Server#removed-peers), its unacknowledged messages are returned.
    #[error("server {pid} is not a peer of this server")]
    #[non_exhaustive]
    NoSuchPeer {
        /// The pid of the call.
        pid: Pid,
    },
    /// This process was [forked](crate::Server#threads) after the server had started.
    #[error(
        "nothing reaches peer {pid}, because this process was forked after the start of the \
         server: fork first, and then start the server"
    )]
    #[non_exhaustive]
    Forked {
        /// The pid of the call.
        pid: Pid,
    },
}

/// One call of `Server::flush`.
#[derive(Debug)]
pub(crate) struct FlushRequest {
    pub(crate) pid: Pid,
    pub(crate) timeout: Duration,
    /// If the output thread exits first, it drops this, and the caller reads the [`FinalLosses`].
    pub(crate) result: Sender<Result<(), FlushError>>,
}

/// The losses of each peer, which the output thread leaves behind for the flushes that it can no
/// longer answer.
#[derive(Debug, Default)]
pub(crate) struct FinalLosses(OnceLock<BTreeMap<Pid, Vec<Loss>>>);

impl FinalLosses {
    pub(super) fn publish(&self, losses: BTreeMap<Pid, Vec<Loss>>) {
        self.0.get_or_init(|| losses);
    }

    /// Returns the result of a flush. Call this only after the output thread has exited.
    pub(crate) fn result(&self, pid: Pid) -> Result<(), FlushError> {
        let Some(peers) = self.0.get() else {
            // The output thread has panicked.
            return Err(FlushError::Lost { pid, losses: vec![Loss::Failed] });
        };
        match peers.get(&pid) {
            None => Err(FlushError::NoSuchPeer { pid }),
            Some(losses) if losses.is_empty() => Ok(()),
            Some(losses) => Err(FlushError::Lost { pid, losses: losses.clone() }),
        }
    }
}
