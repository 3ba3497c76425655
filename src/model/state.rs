//! A state of the model, and its transitions.

use std::collections::VecDeque;
use std::time::Duration;

use crate::link::frame::Frame;
use crate::model::audit::{Audit, Verdict};
use crate::model::interned::Interned;
use crate::model::server::{Outcome, Server};
use crate::model::turns::Turn;
use crate::model::{Search, Side};
use crate::transport::memory::Sent;

/// Two servers, and the network between them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) sender: Interned<Server>,
    pub(super) receiver: Interned<Server>,
    /// The frames that the network may deliver, oldest first: those to the sender, then those to
    /// the receiver.
    pub(super) arriving: [VecDeque<Interned<Frame>>; 2],
    /// Whether the one fault of the sender and the one of the receiver have happened.
    pub(super) faulted: [bool; 2],
    pub(super) audit: Audit,
}

impl State {
    pub(super) fn start(search: &Search) -> Self {
        let start = |side| search.turns.intern(Server::start(side, 1, search.scope.settings));
        Self {
            sender: start(Side::Sender),
            receiver: start(Side::Receiver),
            arriving: [VecDeque::new(), VecDeque::new()],
            faulted: [false; 2],
            audit: Audit::new(),
        }
    }

    pub(super) fn server(&self, side: Side) -> &Interned<Server> {
        match side {
            Side::Sender => &self.sender,
            Side::Receiver => &self.receiver,
        }
    }

    fn server_mut(&mut self, side: Side) -> &mut Interned<Server> {
        match side {
            Side::Sender => &mut self.sender,
            Side::Receiver => &mut self.receiver,
        }
    }

    /// Applies an action of a server's application.
    pub(super) fn act(&mut self, side: Side, search: &Search, act: impl FnOnce(&mut Server)) {
        let mut server = Server::clone(self.server(side));
        act(&mut server);
        *self.server_mut(side) = search.turns.intern(server);
    }

    pub(super) fn push(&mut self, search: &Search) {
        let id = self.audit.push(self.sender.incarnation);
        self.act(Side::Sender, search, |server| server.outbox.push(id));
    }

    /// Whether the sender still has to read a status from a previous process of the receiver.
    pub(super) fn has_stale_status(&self) -> bool {
        self.sender.heard().any(|process| process != Some(self.receiver.incarnation))
    }

    pub(super) fn turn_output(&mut self, side: Side, after: Duration, search: &Search) {
        let has_stale_status = self.has_stale_status();
        let listener = self.server(side).listener();
        let transition = search.turns.make(self.server(side), Turn::Output(after));
        self.server_mut(side).clone_from(&transition.server);
        let outcome = &transition.outcome;
        if self.server(side).listener() != listener || outcome.sent.iter().any(is_reconnect) {
            self.check_sent_again(side, outcome);
        }
        outcome.events.iter().for_each(|event| self.audit.note(event));
        if side == Side::Sender {
            let acknowledged = self.audit.pushed - outcome.unsettled;
            self.audit.acknowledge(acknowledged, self.sender.incarnation, !has_stale_status);
        }
        if let (Side::Sender, Some(report)) = (side, &outcome.report) {
            self.audit.report(report.undelivered.len() as u64);
        }
        for frame in &transition.frames {
            self.carry(side.other(), frame, search);
        }
    }

    /// Checks the reaction of a server that learns of a possible loss. It must resend everything
    /// immediately, or the first fragment of a large payload.
    fn check_sent_again(&mut self, side: Side, outcome: &Outcome) {
        let envelopes = |sent: &Sent| match sent {
            Sent::Frame(frame) => frame.payload.envelopes(),
            Sent::Connect => 0,
        };
        let is_piece =
            |sent: &Sent| matches!(sent, Sent::Frame(frame) if frame.payload.is_fragment());
        let sent: u64 = outcome.sent.iter().map(envelopes).sum();
        if outcome.sent.iter().any(is_piece) {
            return;
        }
        if self.server(side).listener().is_some() && sent < outcome.unsettled {
            self.audit.verdict = Verdict::NotSentAgain;
        }
    }

    /// Adds a frame to the network. A full network forgets its oldest frame.
    fn carry(&mut self, to: Side, frame: &Interned<Frame>, search: &Search) {
        let arriving = &mut self.arriving[to as usize];
        if !arriving.contains(frame) {
            arriving.push_back(frame.clone());
        }
        if arriving.len() > search.scope.frames[to.other() as usize] {
            arriving.pop_front();
        }
    }

    pub(super) fn turn_input(
        &mut self,
        side: Side,
        frame: Option<Interned<Frame>>,
        after: Duration,
        search: &Search,
    ) {
        let transition = search.turns.make(self.server(side), Turn::Input(after, frame));
        self.server_mut(side).clone_from(&transition.server);
        let outcome = &transition.outcome;
        outcome.events.iter().for_each(|event| self.audit.note(event));
        if transition.withheld {
            self.audit.verdict = Verdict::NewsWithheld;
        }
        for envelope in &outcome.entered {
            self.audit.enter(envelope, self.sender.incarnation);
        }
        if search.scope.reads_at_once && !self.server(side).inbox.is_empty() {
            self.act(side, search, |server| server.inbox.clear());
        }
    }

    pub(super) fn restart(&mut self, side: Side, search: &Search) {
        self.faulted[side as usize] = true;
        self.server_mut(side).clone_from(&search.restarted[side as usize]);
        match side {
            Side::Sender => self.audit.restart_sender(),
            Side::Receiver => self.audit.restart_receiver(),
        }
    }
}

fn is_reconnect(sent: &Sent) -> bool {
    matches!(sent, Sent::Connect)
}
