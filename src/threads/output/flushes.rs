//! Decides the result of each call of `Server::flush`.
//!
//! Outboxes and streams keep their order, so a flush follows only the last message that each of
//! them held at the call. It learns nothing of returned messages that way, and reads those from the
//! counts that `finish` uses too.

use std::collections::BTreeMap;
use std::sync::Arc;

use crossbeam_channel::Sender;

use super::dispatcher::Dispatcher;
use super::intake::{OutboxIntake, OutboxMark};
use super::peer_sender::PeerSender;
use crate::id::Pid;
use crate::link::StreamMark;
use crate::link::frame::StreamId;
use crate::report::{Loss, PeerReport};
use crate::threads::flush::{FinalLosses, FlushError, FlushRequest};
use crate::threads::peers::Peers;
use crate::time::Time;

/// The flushes whose callers are waiting. There is at most one for each thread of the application.
pub(super) struct Flushes {
    open: Vec<Flush>,
    /// The losses that may have hit the messages for any peer.
    general_losses: Vec<Loss>,
    final_losses: Arc<FinalLosses>,
}

struct Flush {
    pid: Pid,
    deadline: Time,
    /// The last message of each outbox and stream.
    messages: Vec<Stage>,
    result: Sender<Result<(), FlushError>>,
}

/// Where a message is. It passes these stages in order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Outbox(OutboxMark),
    Stream(StreamMark),
    Inbox,
}

impl Flushes {
    pub(super) fn new(final_losses: Arc<FinalLosses>) -> Self {
        Self { open: Vec::new(), general_losses: Vec::new(), final_losses }
    }

    pub(super) fn begin(
        &mut self,
        request: FlushRequest,
        intake: &mut OutboxIntake,
        dispatcher: &Dispatcher,
        now: Time,
    ) {
        let FlushRequest { pid, timeout, result } = request;
        let mut messages: Vec<_> = intake.marks(pid).map(Stage::Outbox).collect();
        let peers = dispatcher.peers();
        if let Some(at) = peers.position(pid) {
            let marks = StreamId::all().filter_map(|stream| peers[at].link.mark(stream));
            messages.extend(marks.map(Stage::Stream));
        }
        self.open.push(Flush { pid, deadline: now.saturating_add(timeout), messages, result });
    }

    /// Makes the next batch of each outbox end with the message that a flush follows. Otherwise
    /// later messages could join that batch, and the flush would have to wait for them too.
    pub(super) fn limit_batches(&self, intake: &mut OutboxIntake) {
        for stage in self.open.iter().flat_map(|flush| &flush.messages) {
            if let Stage::Outbox(mark) = stage {
                intake.stop_at(*mark);
            }
        }
    }

    /// Makes all flushes fail from now on.
    pub(super) fn note_loss(&mut self, loss: Loss) {
        self.general_losses.push(loss);
    }

    /// Answers the flushes that have a result. Call this after [`Dispatcher::serve`], which counts
    /// the messages that were returned in this turn.
    pub(super) fn serve(&mut self, intake: &OutboxIntake, dispatcher: &mut Dispatcher, now: Time) {
        self.open.retain_mut(|flush| {
            let Some(result) = flush.poll(&self.general_losses, intake, dispatcher, now) else {
                return true;
            };
            // This cannot block, and fails only if nobody waits for the result.
            let _ = flush.result.try_send(result);
            false
        });
    }

    /// Returns the time at which to call [`serve`](Self::serve) at the latest.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.open.iter().map(|flush| flush.deadline).min()
    }

    /// Leaves the result for the open flushes, and for all later ones.
    pub(super) fn end(self, reports: &[PeerReport], dispatcher: &Dispatcher) {
        let mut final_losses = BTreeMap::new();
        for report in reports {
            let mut losses = losses_of(report.pid, &self.general_losses, dispatcher);
            let count = report.count_ordinary();
            if count > 0 {
                losses.push(Loss::Unacknowledged { peer: report.pid, count });
            }
            final_losses.insert(report.pid, losses);
        }
        self.final_losses.publish(final_losses);
    }
}

fn losses_of(pid: Pid, general_losses: &[Loss], dispatcher: &Dispatcher) -> Vec<Loss> {
    general_losses.iter().copied().chain(dispatcher.losses_of(pid)).collect()
}

impl Flush {
    fn poll(
        &mut self,
        general_losses: &[Loss],
        intake: &OutboxIntake,
        dispatcher: &mut Dispatcher,
        now: Time,
    ) -> Option<Result<(), FlushError>> {
        let pid = self.pid;
        let Some(at) = dispatcher.peers().position(pid) else {
            return Some(Err(FlushError::NoSuchPeer { pid }));
        };
        let losses = losses_of(pid, general_losses, dispatcher);
        if !losses.is_empty() {
            return Some(Err(FlushError::Lost { pid, losses }));
        }
        for stage in &mut self.messages {
            stage.advance(intake, dispatcher.peers_mut(), at);
        }
        if self.messages.iter().all(|stage| *stage == Stage::Inbox) {
            return Some(Ok(()));
        }
        if now < self.deadline {
            return None;
        }
        Some(Err(FlushError::TimedOut { pid, diagnosis: dispatcher.diagnose(pid, now) }))
    }
}

impl Stage {
    /// Moves on as far as possible. `at` is the index of the receiver in `peers`. That peer is
    /// borrowed mutably only if necessary, because doing so makes the thread run another turn.
    fn advance(&mut self, intake: &OutboxIntake, peers: &mut Peers<PeerSender>, at: usize) {
        let link = &peers[at].link;
        if let Self::Outbox(mark) = *self {
            if intake.has_taken(mark) {
                *self = link.mark(mark.stream).map_or(Self::Inbox, Self::Stream);
            }
        }
        if let Self::Stream(mark) = *self {
            if link.has_entered(mark) {
                *self = Self::Inbox;
            } else if link.should_request_ack(mark) {
                peers[at].link.request_ack(mark);
            }
        }
    }
}
