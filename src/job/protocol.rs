//! The protocol of a job, without I/O, clock or threads.
//!
//! The `handle_*` methods only record their input. [`Protocol::advance`] then draws all conclusions,
//! so the order of the inputs between two of its calls does not matter. Times count from the start
//! of the server.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use crate::id::{Incarnation, Pid, list};
use crate::job::credits::{Credits, Graph};
use crate::job::error::Failure;
use crate::job::roster::Roster;
use crate::job::status::{Outcome, Plan, Stage, Status};
use crate::message::Recipient;

/// How much later the peers learn of a dropped outbox, unless the closure has returned. A closure
/// that fails drops its outbox just before it returns the error. Without this delay, the inboxes of
/// the peers would end first, and their closures would fail for the wrong reason.
pub(super) const SENT_DELAY: Duration = Duration::from_millis(50);

/// How long a server delays a peer's failure, in order to hear all servers of that run first. If it
/// left and retried without them, its next process would meet them and fail again. The wait has a
/// limit, because a server with another configuration may never be heard.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);

/// The longest pause between two calls of `advance`, which checks the timeouts.
const TICK: Duration = Duration::from_millis(100);

/// The pause while a source may be waiting for credit. A channel does not signal that it was read
/// or has become full, so the relay has to look.
const SHORT_TICK: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct Protocol {
    pid: Pid,
    plan: Plan,
    sources: Vec<Pid>,
    timeout: Duration,
    roster: Roster,
    credits: Credits,
    stage: Stage,
    /// The first outcome that this server has learned, and when.
    outcome: Option<(Outcome, Duration)>,
    /// Since when the outcome of a peer waits for [`CATCH_UP_TIME`].
    lagging_since: Option<Duration>,
    /// The peers that need a new status.
    due: BTreeSet<Pid>,
    outbox_ended_at: Option<Duration>,
    /// Whether the closure has returned `Ok`.
    has_returned: bool,
    /// Since when the inbox has been empty. It is `None` if a message has just arrived.
    starved_since: Option<Duration>,
    has_warned: bool,
}

/// The state of the closure's channels.
#[derive(Clone, Copy, Debug)]
pub(super) struct Channels {
    /// How many messages the inbox holds.
    pub(super) unread: usize,
    /// The recipient of the next message to send, if that had to wait.
    pub(super) waiting_for: Option<Recipient>,
    pub(super) is_outbox_full: bool,
}

impl Protocol {
    pub(super) fn new(
        pid: Pid,
        incarnation: Incarnation,
        plan: Plan,
        sources: Vec<Pid>,
        timeout: Duration,
    ) -> Self {
        Self {
            pid,
            roster: Roster::new(pid, incarnation, &plan.servers),
            credits: Credits::new(pid, &plan.servers),
            plan,
            sources,
            timeout,
            stage: Stage::Meeting,
            outcome: None,
            lagging_since: None,
            due: BTreeSet::new(),
            outbox_ended_at: None,
            has_returned: false,
            starved_since: None,
            has_warned: false,
        }
    }

    pub(super) fn handle_up(&mut self, peer: Pid, incarnation: Incarnation) {
        if !self.roster.handle_up(peer, incarnation) {
            return;
        }
        // Nobody can begin with an incomplete view. So only the newcomer gets that one, to compare
        // the plans, which saves a status to every peer for every other peer.
        if self.roster.is_complete() {
            self.announce();
        } else {
            self.due.insert(peer);
        }
    }

    /// Records that a peer cannot be reached. If it stays away, the error includes the `cause`.
    pub(super) fn handle_away(&mut self, peer: Pid, cause: String, now: Duration) {
        self.roster.handle_away(peer, cause, now);
    }

    /// Returns the peers that cannot be reached, including those that were never heard.
    pub(super) fn away(&self) -> Vec<Pid> {
        self.roster.away().collect()
    }

    /// Records for how long a peer that is away has been refusing connections.
    pub(super) fn handle_refusals(&mut self, peer: Pid, refused_for: Duration) {
        self.roster.handle_refusals(peer, refused_for);
    }

    /// Records a goodbye. Pass in the peer's last status before the next `advance`.
    pub(super) fn handle_left(&mut self, peer: Pid, cause: String) {
        self.roster.handle_gone(peer, cause);
    }

    pub(super) fn handle_status(&mut self, from: Pid, status: Status) {
        if self.roster.accepts(from, &status) {
            self.credits.handle_credit(from, status.credit);
            self.roster.store(from, status);
        }
    }

    /// Returns whether a message of `size` bytes belongs to this run, and so goes into the inbox.
    pub(super) fn handle_message(&mut self, from: Pid, process: Incarnation, size: usize) -> bool {
        let belongs = self.is_running() && self.roster.contains(from, process);
        if belongs {
            self.credits.handle_received(from, size);
            self.starved_since = None;
        }
        belongs
    }

    /// Returns whether a message to this recipient can be sent now.
    pub(super) fn may_send(&self, to: Recipient) -> bool {
        self.is_running() && self.credits.may_send(to)
    }

    pub(super) fn handle_sent(&mut self, to: Recipient, size: usize) {
        self.credits.handle_sent(to, size);
    }

    /// Records that the outbox is dropped, and that all its messages were sent.
    pub(super) fn handle_outbox_end(&mut self, now: Duration) {
        self.outbox_ended_at.get_or_insert(now);
    }

    /// Records that the outbox is empty, but not dropped.
    pub(super) fn handle_empty_outbox(&mut self, now: Duration) {
        if self.has_returned {
            let reason = "has an outbox that outlives its closure; drop all clones of the outbox, \
                          and join the threads that send";
            self.fail(Failure::new(self.pid, reason), now);
        }
    }

    /// Records the result of the closure.
    pub(super) fn handle_return(&mut self, result: Outcome, now: Duration) {
        match result {
            Ok(()) => self.has_returned = true,
            Err(failure) => self.fail(failure, now),
        }
    }

    pub(super) fn fail(&mut self, failure: Failure, now: Duration) {
        self.end(Err(failure), now);
    }

    fn end(&mut self, outcome: Outcome, now: Duration) {
        if self.outcome.is_none() {
            self.outcome = Some((outcome, now));
            self.roster.finalize();
            self.announce();
        }
    }

    fn announce(&mut self) {
        self.due.extend(self.roster.heard());
    }

    /// Acts on the inputs since the last call, and on the passing of time.
    pub(super) fn advance(&mut self, channels: Channels, now: Duration) {
        if self.outcome.is_none() {
            self.adopt_outcome(now);
        }
        if self.outcome.is_none() && self.stage == Stage::Meeting {
            self.meet(now);
        }
        if self.is_running() {
            self.work(channels, now);
        }
    }

    fn adopt_outcome(&mut self, now: Duration) {
        let Some((outcome, view)) = self.roster.announced_outcome() else {
            self.lagging_since = None;
            return;
        };
        // No honest peer announces a success before this server is done.
        if outcome.is_ok() && self.stage < Stage::Done {
            return;
        }
        let has_heard_all = view.keys().all(|server| self.roster.view().contains_key(server));
        if has_heard_all || now - *self.lagging_since.get_or_insert(now) >= CATCH_UP_TIME {
            self.end(outcome.clone(), now);
        }
    }

    fn meet(&mut self, now: Duration) {
        let is_overdue = now >= self.timeout;
        if let Some(mismatch) = self.roster.mismatch(&self.plan) {
            // Wait for the servers that start later, so that they learn the reason too.
            if self.roster.is_complete() || is_overdue {
                self.fail(mismatch, now);
            }
        } else if self.roster.have_all_met() {
            self.begin();
        } else if is_overdue {
            if let Some(no_show) = self.roster.no_show(self.timeout) {
                self.fail(no_show, now);
            }
        }
    }

    fn begin(&mut self) {
        self.stage = Stage::Working;
        self.roster.finalize();
        let mut graph = Graph::from([(self.pid, &self.sources[..])]);
        for (peer, status) in self.roster.statuses() {
            graph.insert(peer, &status.sources);
        }
        self.credits.open(&graph);
    }

    fn work(&mut self, channels: Channels, now: Duration) {
        self.credits.handle_reading(channels.unread);
        if let Some(mistake) = self.mistake(channels) {
            return self.fail(mistake, now);
        }

        let blocked_by = channels.waiting_for.filter(|_| channels.is_outbox_full);
        let credited = self.credits.grant(blocked_by);
        self.due.extend(credited.into_iter().filter(|&source| source != self.pid));
        if channels.unread > 0 || self.starved_since.is_none() {
            self.starved_since = Some(now);
        }

        if self.stage == Stage::Working && self.sent_at().is_some_and(|due| now >= due) {
            self.stage = Stage::Sent;
            self.announce();
        }
        // No message is unread, or `mistake` would have failed the job.
        if self.stage == Stage::Sent && self.has_returned && self.has_received_all() {
            self.stage = Stage::Done;
            self.announce();
        }
        if self.stage == Stage::Done && self.roster.heard().all(|peer| self.is_done(peer)) {
            self.end(Ok(()), now);
        } else if let Some(loss) = self.roster.loss(now, self.timeout) {
            self.fail(loss, now);
        }
    }

    /// Returns how the closure has misused its channels.
    fn mistake(&self, channels: Channels) -> Option<Failure> {
        let own = self.pid;
        let reason = if let Some(to) =
            channels.waiting_for.and_then(|to| self.credits.non_reader(to))
        {
            if self.plan.servers.contains(&to) {
                format!(
                    "sent a message to server {to}, which does not read from it; add {own} to the \
                     sources of {to}"
                )
            } else {
                format!("sent a message to server {to}, which the configuration does not list")
            }
        } else if self.has_returned {
            let from = self.credits.first_unread()?;
            let count = channels.unread;
            format!(
                "has left messages unread ({count} so far, the first from server {from}); read the \
                 inbox to its end"
            )
        } else {
            return None;
        };
        Some(Failure::new(own, reason))
    }

    /// Returns when to reach the stage `Sent`.
    fn sent_at(&self) -> Option<Duration> {
        let delay = if self.has_returned { Duration::ZERO } else { SENT_DELAY };
        Some(self.outbox_ended_at? + delay)
    }

    /// Returns whether a server sends no more, and all its messages have entered the inbox.
    fn has_received_all_from(&self, server: Pid) -> bool {
        if server == self.pid {
            return self.stage >= Stage::Sent;
        }
        self.roster.status(server).is_some_and(|status| {
            status.stage >= Stage::Sent && status.sent == self.credits.account(server).received
        })
    }

    fn has_received_all(&self) -> bool {
        self.plan.servers.iter().all(|&server| self.has_received_all_from(server))
    }

    fn is_done(&self, peer: Pid) -> bool {
        self.roster.status(peer).is_some_and(|status| status.stage == Stage::Done)
    }

    fn open_sources(&self) -> impl Iterator<Item = Pid> {
        self.sources.iter().copied().filter(|&source| !self.has_received_all_from(source))
    }

    /// Returns whether the job has begun, and has no outcome yet.
    pub(super) fn is_running(&self) -> bool {
        self.stage > Stage::Meeting && self.outcome.is_none()
    }

    /// Returns whether no further message will enter the inbox.
    pub(super) fn has_inbox_ended(&self) -> bool {
        self.outcome.is_some() || self.is_running() && self.open_sources().next().is_none()
    }

    pub(super) fn outcome(&self) -> Option<&Outcome> {
        self.outcome.as_ref().map(|(outcome, _)| outcome)
    }

    /// Returns the outcome once the server may stop, because no peer still needs to hear it.
    pub(super) fn poll_exit(&self, now: Duration) -> Option<Outcome> {
        let (outcome, since) = self.outcome.as_ref()?;
        let is_needed = !self.due.is_empty() || self.roster.has_uninformed_peer(outcome);
        (!is_needed || now - *since >= self.timeout).then(|| outcome.clone())
    }

    /// Returns the statuses to send, each with its recipient.
    pub(super) fn poll_statuses(&mut self) -> Vec<(Pid, Status)> {
        let due = mem::take(&mut self.due);
        due.into_iter().map(|peer| (peer, self.status_for(peer))).collect()
    }

    /// Records that a polled status could not be sent.
    pub(super) fn handle_unsent_status(&mut self, peer: Pid) {
        self.due.insert(peer);
    }

    fn status_for(&self, peer: Pid) -> Status {
        let account = self.credits.account(peer);
        Status {
            plan: self.plan.clone(),
            view: self.roster.view().clone(),
            sources: self.sources.clone(),
            stage: self.stage,
            sent: account.sent,
            credit: account.granted,
            outcome: self.outcome().map(|outcome| outcome.clone().map_err(Failure::shortened)),
        }
    }

    /// Returns a warning, once, if the inbox has been empty for the timeout. That is no error,
    /// because the sources may be computing.
    pub(super) fn poll_warning(&mut self, now: Duration) -> Option<String> {
        let is_starved = now - self.starved_since? >= self.timeout;
        if !is_starved || self.has_warned || self.has_returned || self.has_inbox_ended() {
            return None;
        }
        self.has_warned = true;
        Some(format!(
            "server {} has received nothing for {:?}; its inbox ends when the sources [{}] have \
             dropped their outboxes",
            self.pid,
            self.timeout,
            list(&Vec::from_iter(self.open_sources()))
        ))
    }

    /// Returns when to call [`advance`](Self::advance) again, unless there is input earlier.
    pub(super) fn poll_timeout(&self, now: Duration) -> Duration {
        let is_watching = self.is_running() && self.credits.awaits_reading();
        let tick = now + if is_watching { SHORT_TICK } else { TICK };
        match self.sent_at() {
            Some(due) if due > now => due.min(tick),
            _ => tick,
        }
    }
}
