//! Decides from a peer's frames whether the peer is available, and if not, why.

use super::IncomingLink;
use super::detector::LastContact;
use super::process::PeerProcess;
use crate::diagnosis::{ContactStatus, PeerCondition};
use crate::link::PeerPresence;
use crate::link::frame::{InboxState, ServerPhase};

impl IncomingLink {
    /// Returns whether the peer's current process has said goodbye because its work is done, rather
    /// than because it is shutting down or has removed this server.
    pub(crate) fn has_finished_sending(&self) -> bool {
        let goodbye = self.process.as_ref().and_then(PeerProcess::standing_goodbye);
        goodbye.is_some_and(|goodbye| goodbye.phase == ServerPhase::Finished)
    }

    /// Returns whether the peer cannot send to this server, although it has not finished sending.
    /// That is the case if the peer:
    ///
    /// - did not come up in time,
    /// - has fallen silent or refuses connections,
    /// - has announced that its process has ended, or that it has removed this server, or
    /// - has restarted or started late, and has not yet confirmed a frame from this server.
    ///
    /// This server gives a peer that cannot send a limited time to come back, for example by
    /// restarting. A peer that is still shutting down is not on the list, because a slow shutdown
    /// must not use up that time.
    pub(crate) fn cannot_send(&self) -> bool {
        match self.presence() {
            _ if self.has_finished_sending() => false,
            PeerPresence::Awaited => self.detector.was_absent(),
            PeerPresence::Up | PeerPresence::OneWay | PeerPresence::Left => {
                self.is_disconnected() || self.is_unreached_since_start()
            }
            PeerPresence::Down | PeerPresence::Gone => true,
        }
    }

    /// Returns whether the peer has restarted or started late, and has not yet confirmed that it
    /// hears this server.
    ///
    /// Such a peer still counts as away, so the time that this server waits for it keeps running.
    /// Otherwise a peer that keeps restarting, but never hears this server, could keep this server
    /// waiting forever.
    pub(crate) fn is_unreached_since_start(&self) -> bool {
        let Some(process) = &self.process else { return false };
        let is_late_or_restarted = self.detector.was_absent() || !self.replaced.is_empty();
        is_late_or_restarted && !process.knows_this_process
    }

    /// Returns the facts that help to explain why the peer is unavailable: its condition, and when
    /// frames last got through in each direction.
    pub(crate) fn contact(&self) -> ContactStatus {
        let LastContact { heard_at, confirmed_at } = self.detector.actual_contact();
        ContactStatus {
            condition: self.condition(),
            process: self.peer_process(),
            heard_at,
            confirmed_at,
            is_replaced: self.is_replaced(),
        }
    }

    /// Returns whether this server's process has been replaced: the peer used to address its frames
    /// to this process, and now addresses them to a newer process of this server.
    fn is_replaced(&self) -> bool {
        let Some(process) = &self.process else { return false };
        process.knows_this_process && process.received_ack.of > Some(self.ends.incarnation)
    }

    /// Returns in which way the peer is unavailable, or `None` if it is available.
    fn condition(&self) -> Option<PeerCondition> {
        let presence = self.presence();
        let Some(process) = self.process.as_ref().filter(|_| presence != PeerPresence::Awaited)
        else {
            return Some(PeerCondition::NeverAnswered);
        };
        let inbox = process.received_ack.inbox;
        let goodbye = process.standing_goodbye().map(|goodbye| goodbye.phase);
        if inbox == InboxState::Removed || goodbye == Some(ServerPhase::Running) {
            return Some(PeerCondition::Removed);
        }
        // Check for a broken link first. A peer that hears nothing from this server may give up and
        // exit. Reporting only that exit (`PeerCondition::Stopped`) would hide the real cause.
        if self.detector.lacks_confirmation() || self.is_unreached_since_start() {
            let is_heard = presence.is_heard() && !self.is_disconnected();
            return Some(if is_heard { self.unconfirmed_condition() } else { PeerCondition::Down });
        }
        let has_closed_inbox = inbox != InboxState::Open;
        match goodbye {
            Some(ServerPhase::Finished) if has_closed_inbox => Some(PeerCondition::Finished),
            Some(ServerPhase::ShuttingDown) => Some(PeerCondition::Stopped),
            _ if self.is_disconnected() => Some(PeerCondition::Stopped),
            _ if !presence.is_heard() => Some(PeerCondition::Down),
            _ if has_closed_inbox => Some(PeerCondition::InboxClosed),
            _ if !process.knows_this_process => Some(self.unconfirmed_condition()),
            _ => None,
        }
    }

    /// Returns the condition of a peer whose frames arrive, but do not confirm that it hears this
    /// server. That is normal just after the peer starts or restarts, because this server must
    /// first connect to it. The condition is `OneWay` only if the confirmation is overdue.
    fn unconfirmed_condition(&self) -> PeerCondition {
        if self.detector.lacks_confirmation() {
            PeerCondition::OneWay
        } else if self.replaced.is_empty() {
            PeerCondition::NewlyUp
        } else {
            PeerCondition::Restarted
        }
    }

    /// Returns whether the peer's current process has announced that it has ended, or that it has
    /// removed this server from its configuration.
    fn is_disconnected(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.received_ack.inbox.is_disconnected())
    }

    /// Returns whether the peer's current process has reported that its inbox is closed for good,
    /// in an acknowledgement that is addressed to this server's current process.
    pub(crate) fn has_peer_closed_inbox(&self) -> bool {
        let Some(process) = &self.process else { return false };
        let ack = &process.received_ack;
        ack.inbox.is_closed_for_good() && ack.of == Some(self.ends.incarnation)
    }
}
