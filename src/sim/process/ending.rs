//! Ends the server of a process, and checks when it ends and what it reports.

use std::time::Duration;

use super::state::Process;
use crate::link::{Availability, Outgoing};
use crate::message::Recipient;
use crate::report::{Loss, PeerReport, ShutdownCause};
use crate::sim::audit::Audit;
use crate::sim::audit::endings::{Ended, names};
use crate::sim::context::Context;
use crate::sim::message::{Record, UNKNOWN_PID};
use crate::sim::plan::{LINGER, NEVER};
use crate::threads::ending::{Command, Ending};
use crate::threads::output::{Outcome, Output};

/// How much longer than the linger time a shutdown may take, because its threads need to wake.
const END_SLACK: Duration = Duration::from_millis(10);

impl Process {
    /// Drops all outboxes.
    pub(crate) fn leave(&mut self, audit: &mut Audit) {
        self.app.outbox = None;
        self.app.extra_outboxes.clear();
        self.app.asking.leave(audit);
        self.app.unsent = None;
        self.wake_both();
    }

    /// Calls `finish` or `shutdown`, or drops the server, unless one of them has consumed it.
    pub(crate) fn end_server(&mut self, ending: Ending, now: Duration) {
        let Some(stop) = self.app.stop.take() else { return };
        stop.try_send(Command::End(ending)).expect("the server runs");
        self.app.ended = Some((ending, now));
        if ending == Ending::Shutdown {
            self.end_by = Some(now.max(self.paused_until) + LINGER + END_SLACK);
        }
    }

    /// Keeps sending for as long as that is possible.
    pub(crate) fn flood_until_closed(&mut self, now: Duration) {
        self.app.floods_until = NEVER;
        self.app.busy_until = now;
    }

    /// Records what a goodbye of this process may say. Call this before each turn of the output
    /// thread.
    pub(super) fn note_goodbye(&self, audit: &mut Audit) {
        let has_finished = match self.app.ended {
            Some((ending, _)) => ending != Ending::Shutdown,
            None => !self.app.has_outbox(),
        };
        if has_finished {
            audit.endings.finished.insert(self.id);
        }
        let is_stopping = self.app.ended.is_some() && !has_finished;
        if is_stopping || self.pending_change.is_some() {
            audit.endings.stopped.insert(self.id);
        }
    }

    /// Records which peers cannot receive. Call this after each turn of the output thread.
    pub(super) fn note_unavailable(&mut self, now: Duration) {
        for link in self.output.logic.iter().flat_map(Output::links) {
            let peer = link.ends().peer;
            if matches!(link.availability(now), Availability::Receiving | Availability::Awaited) {
                self.unavailable_since.remove(&peer);
            } else {
                self.unavailable_since.entry(peer).or_insert(now);
            }
        }
    }

    /// Checks that a shutdown does not wait for acknowledgements from closed inboxes.
    pub(super) fn check_shutdown_has_reason_to_wait(&self) {
        let Some(output) = &self.output.logic else { return };
        if output.ending() != Some(Ending::Shutdown) {
            return;
        }
        let is_reason =
            |link: &Outgoing| !link.is_closed() || !link.has_final_ack() || link.is_parting();
        let has_reason = output.links().any(is_reason);
        assert!(has_reason, "bounded shutdown: {} waits for closed inboxes", self.id);
    }

    /// Checks that the inbox has ended for a reason that the documentation names. If it has ended
    /// by itself, it must have had every message of the processes that it heard, or name the peer.
    pub(super) fn check_end_of_inbox(&self, world: &mut Context<'_>) {
        let outcome = self.input.logic.as_ref().expect("the input thread runs").outcome();
        match outcome.cause {
            ShutdownCause::Shutdown => assert!(self.app.ended.is_some()),
            ShutdownCause::InboxDropped => assert!(self.app.inbox.is_none()),
            cause => {
                assert!(!self.app.has_outbox(), "{}: the inbox ends before the outboxes", self.id);
                self.peer_states.check_end_of_inbox(self.id, cause, self.members(), world.now);
            }
        }
        if outcome.cause != ShutdownCause::PeersLeft {
            return;
        }
        for link in self.links.iter().filter(|link| !link.was_removed) {
            if outcome.losses.iter().any(|loss| names(loss, link.peer)) {
                continue;
            }
            for sender in self.peer_states.senders(link.peer) {
                let pending = world.audit.link(sender, self.pid).pending_without_removal();
                assert_eq!(pending, 0, "no silent loss: {} lacks messages of {sender}", self.id);
            }
        }
    }

    /// Ends the output thread, which sends the last frames and returns undelivered envelopes.
    pub(super) fn end(&mut self, world: &mut Context<'_>) {
        let Some(mut output) = self.output.logic.take() else { return };
        if !self.changes.is_empty() {
            self.abandon_change(world);
        }
        let ending = output.ending().expect("the server was ending");
        for link in output.links() {
            let lacks_goodbye = !link.is_settled() || link.expects_restart();
            let waits_with_goodbye = matches!(ending, Ending::Leave | Ending::Finish);
            if link.has_unacknowledged() || lacks_goodbye && waits_with_goodbye {
                self.check_may_give_up(link, ending, world.now);
            }
        }
        let has_all_goodbyes = output.links().all(Outgoing::is_settled);
        let acknowledged = output.take_acknowledged();
        let Outcome { peers, mut losses } = output.end(world.now);
        self.output.due = NEVER;
        self.check_output(acknowledged, world);
        for report in &peers {
            self.check_report(report, ending, &losses, world.audit);
        }
        self.check_returned(&losses, world.audit);

        let input = self.input.logic.as_ref().expect("the input thread outlives the other one");
        assert!(!input.is_inbox_open() || peers.is_empty(), "{} ends before its inbox", self.id);
        losses.extend(&input.outcome().losses);
        let receivers = self.receivers.clone();
        let ended = Ended { pid: self.pid, ending, losses, has_all_goodbyes, receivers };
        world.audit.endings.ended.insert(self.id, ended);
        self.kill(world.audit);
    }

    /// Checks that the server has waited long enough for a peer that lacks something.
    fn check_may_give_up(&self, link: &Outgoing, ending: Ending, now: Duration) {
        let peer = link.ends().peer;
        let is_lost = self.unavailable_since.get(&peer).is_some_and(|since| now >= *since + LINGER);
        let has_lingered = self.app.ended.is_some_and(|(_, at)| now >= at + LINGER);
        let may_give_up = match ending {
            Ending::Leave | Ending::Finish => is_lost,
            Ending::Drop => is_lost || has_lingered,
            Ending::Shutdown => is_lost || has_lingered || link.is_closed(),
        };
        assert!(may_give_up, "{} gives up on {peer} too early in {ending:?}", self.id);
    }

    /// Checks the unacknowledged envelopes of one peer, and the losses that concern it.
    fn check_report(
        &self,
        report: &PeerReport,
        ending: Ending,
        losses: &[Loss],
        audit: &mut Audit,
    ) {
        let peer = report.pid;
        assert!(report.undelivered.iter().all(|envelope| envelope.to == Recipient::Peer(peer)));
        let link = audit.link(self.id, peer);
        link.check_undelivered(report.undelivered.iter().map(Record::of).collect());

        let count = link.ordinary_pending();
        let is_reported = losses.contains(&Loss::Unacknowledged { peer, count });
        assert_eq!(is_reported, count > 0, "no silent loss: {count} for {peer}, but {losses:?}");

        let waits_for_goodbye = matches!(ending, Ending::Leave | Ending::Finish);
        if waits_for_goodbye && !self.link(peer).was_removed && audit.has_lost_inbox(self.id, peer)
        {
            let is_reported = losses.contains(&Loss::PeerCrashed { peer });
            assert!(is_reported, "no silent loss: {} ignores the crash of {peer}", self.id);
        }
    }

    /// Checks that the losses count exactly the ordinary messages that have returned.
    fn check_returned(&self, losses: &[Loss], audit: &Audit) {
        let count = |loss: &Loss| match *loss {
            Loss::Returned { peer, count, .. } => {
                assert!(peer == UNKNOWN_PID || self.peers().any(|pid| pid == peer));
                count
            }
            _ => 0,
        };
        let returned = audit.endings.returned.get(&self.id).copied().unwrap_or_default();
        assert_eq!(losses.iter().map(count).sum::<u64>(), returned, "no silent loss: {losses:?}");
    }

    /// Reads the rest of the inbox, since an envelope that entered it counts as received.
    pub(crate) fn kill(&mut self, audit: &mut Audit) {
        if !self.has_ended() {
            audit.endings.crashes.insert(self.id, self.is_inbox_open());
        }
        self.read(usize::MAX, audit);
        if !self.app.dropped_unread {
            audit.check_acknowledged(self.id);
        }
    }
}
