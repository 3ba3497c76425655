//! A state of the model, and its transitions.

use std::collections::VecDeque;
use std::time::Duration;

use crate::link::LEAP_INTERVAL;
use crate::link::frame::Frame;
use crate::tests::model::audit::Audit;
use crate::tests::model::cache::Cache;
use crate::tests::model::interned::Interned;
use crate::tests::model::scope::{PEER_TIMEOUT, RECONNECT_TIMEOUT, Scope, Side};
use crate::tests::model::server::{Server, Turn};
use crate::tests::model::threads::Effects;
use crate::threads::stop::ending::Ending;

/// Two servers, and the network between them. Each array is indexed by [`Side`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) servers: [Interned<Server>; 2],
    /// The frames of each server that the network may deliver, oldest first.
    pub(super) in_flight: [VecDeque<Interned<Frame>>; 2],
    /// For each server, whether it has suffered a fault. A server suffers at most one.
    pub(super) faulted: [bool; 2],
    /// Whether the last step has revoked an arrival: the receiver had reported an envelope as
    /// arrived, and the sender has now learned that the same process of the receiver no longer has
    /// it.
    pub(super) has_revoked: bool,
    pub(super) audit: Audit,
}

/// A step of one server.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// The application puts an envelope in the outbox.
    Push,
    /// The application takes the envelope out of the inbox.
    Read,
    /// The application ends the server.
    End(Ending),
    /// A thread runs one turn. The `Duration` is the time since the server's previous turn.
    Run(Turn, Duration),
    /// The clock that stamps the server's frames advances by `LEAP_INTERVAL`. The server's next
    /// frame then allows the peer's link to leap (skip sequence numbers).
    Tick,
    Restart,
    /// The server removes its peer from the configuration, and adds it again.
    RemoveAndAdd,
}

/// A search through all states of a scope.
pub(super) struct Search {
    pub(super) scope: Scope,
    pub(super) cache: Cache,
    /// The second process of each server, in its initial state.
    pub(super) restarted: [Interned<Server>; 2],
}

impl State {
    pub(super) fn new(servers: [Interned<Server>; 2]) -> Self {
        Self {
            servers,
            in_flight: Default::default(),
            faulted: [false; 2],
            has_revoked: false,
            audit: Audit::default(),
        }
    }

    pub(super) fn apply(&mut self, side: Side, action: Action, search: &Search) {
        let cache = &search.cache;
        self.has_revoked = false;
        match action {
            Action::Push => {
                let id = self.audit.push();
                self.update(side, cache, |server| server.outbox.push(id));
            }
            Action::Read => self.update(side, cache, |server| server.inbox.clear()),
            Action::End(ending) => self.update(side, cache, |server| server.ending = Some(ending)),
            Action::Run(turn, after) => self.run(side, turn, after, search),
            Action::Tick => self.update(side, cache, |server| server.clock += LEAP_INTERVAL),
            Action::Restart => {
                self.faulted[side] = true;
                self.servers[side] = search.restarted[side].clone();
                self.audit.restart(side);
            }
            Action::RemoveAndAdd => {
                self.faulted[side] = true;
                self.update(side, cache, Server::remove_and_add_peer);
            }
        }
    }

    fn update(&mut self, side: Side, cache: &Cache, change: impl FnOnce(&mut Server)) {
        let mut server = Server::clone(&self.servers[side]);
        change(&mut server);
        self.servers[side] = cache.intern(server);
    }

    fn run(&mut self, side: Side, turn: Turn, after: Duration, search: &Search) {
        self.faulted[side] |= [RECONNECT_TIMEOUT, PEER_TIMEOUT].contains(&after);
        let transition = search.cache.turn(&self.servers[side], turn, after, &search.scope);
        let before = std::mem::replace(&mut self.servers[side], transition.server.clone());
        let effects = &transition.effects;
        let heard_process = transition.server.heard_process();
        let is_same_process = heard_process == before.heard_process();
        let arrived = transition.server.arrived_envelopes();
        if heard_process.is_some() && (!is_same_process || effects.reconnected) {
            let resends = resends_all(effects, arrived);
            self.audit.require(resends, "no immediate resend after a possible loss");
        }
        let acknowledged = self.audit.acknowledged;
        self.audit.require(!transition.has_lost_status, "the output thread misses a status");
        let receiver = Some(self.servers[Side::Receiver].incarnation);
        if side == Side::Sender && before.feedback.iter().all(|it| it.incarnation == receiver) {
            self.audit.check_acknowledged_by_current_receiver(effects);
        }
        self.audit.observe(side, effects);
        let has_gone_back =
            self.audit.acknowledged + arrived < acknowledged + before.arrived_envelopes();
        self.has_revoked = is_same_process && has_gone_back;
        for frame in &transition.frames {
            self.send(side, frame, search.scope.frames[side]);
        }
        if search.scope.reads_at_once && !effects.delivered.is_empty() {
            self.apply(side, Action::Read, search);
        }
    }

    /// Adds a frame to the network. A full network loses its oldest frame.
    fn send(&mut self, from: Side, frame: &Interned<Frame>, capacity: usize) {
        let in_flight = &mut self.in_flight[from];
        if !in_flight.contains(frame) {
            in_flight.push_back(frame.clone());
        }
        if in_flight.len() > capacity {
            in_flight.pop_front();
        }
    }
}

/// Returns whether the turn with these `effects` has resent everything that may have been lost.
/// Sending one fragment also counts as a full resend.
///
/// `arrived` is the number of envelopes that have reached the peer, but not its inbox. They need no
/// resend. But if there are any, the turn must request an acknowledgement, to learn whether the
/// peer still has them.
fn resends_all(effects: &Effects, arrived: u64) -> bool {
    let frames = || effects.frames.iter();
    let sent: u64 = frames().map(|frame| frame.payload.envelopes()).sum();
    let has_sent = Some(sent + arrived) >= effects.unacknowledged
        || frames().any(|frame| frame.payload.is_fragment());
    has_sent && (arrived == 0 || frames().any(|frame| frame.header.wants_ack))
}
