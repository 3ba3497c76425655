//! Checks liveness: from each state, the servers must recover once the network works. The check
//! runs a thread only when a real thread would wake up, through an input or a timer. So if the code
//! forgets to wake a thread, the check fails.

use std::time::Duration;

use crate::event::Event;
use crate::id::IncarnationNumber;
use crate::link::frame::ServerPhase;
use crate::tests::model::audit::Audit;
use crate::tests::model::interned::Interned;
use crate::tests::model::scope::{Faults, HEARTBEAT, NOW, PEER_TIMEOUT, Scope, Side};
use crate::tests::model::server::Server;
use crate::tests::model::threads::{Effects, Threads};
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::output::OutputThread;
use crate::threads::stop::ending::Ending;
use crate::time::Time;

/// A linger time that never runs out while the network works.
const FOREVER: Duration = Duration::from_secs(1_000);

/// More turns than this count as a livelock.
const MAX_TURNS: usize = 1_000;

/// Returns whether the servers recover from this state. The check drops all frames in flight, and
/// then lets the network work without faults. Within a few heartbeats, every envelope must be
/// delivered and acknowledged. Then both servers must shut down in order.
pub(super) fn recovers(servers: &[Interned<Server>; 2], audit: &Audit, scope: &Scope) -> bool {
    let scope = Scope { linger: FOREVER, ..*scope };
    let servers = servers.each_ref().map(|server| &**server);
    let saw_goodbye = |it: &Server| it.input.iter().any(|input| input.link.presence().has_left());
    let mut recovery = Recovery {
        now: NOW,
        servers: servers.map(|server| server.resume(&scope, NOW)),
        incarnations: servers.map(|server| server.incarnation),
        audit: audit.clone(),
        saw_goodbye: servers.map(saw_goodbye),
        turns: 0,
    };
    // A late frame from a dead process of the sender can make the receiver take that process for
    // the current one. The mistake can last for the peer timeout.
    let delay = if scope.faults == Faults::LateFrame { PEER_TIMEOUT } else { Duration::ZERO };
    let has_recovered = |it: &Recovery| it.audit.is_complete() && it.is_connected();
    if !recovery.reaches(has_recovered, delay + HEARTBEAT * 4) {
        return false;
    }
    recovery.shuts_down()
}

/// Two servers, and a network between them that delivers every frame immediately.
struct Recovery {
    now: Time,
    servers: [Threads; 2],
    incarnations: [IncarnationNumber; 2],
    audit: Audit,
    /// Whether each application knows that its peer left.
    saw_goodbye: [bool; 2],
    turns: usize,
}

impl Recovery {
    /// The output threads that are still running.
    fn running(&self) -> impl Iterator<Item = &OutputThread> {
        self.servers.iter().flat_map(|server| &server.output)
    }

    /// Whether the server `side` hears the current process of its peer, and therefore sends its
    /// payloads to that process.
    fn hears_peer(&self, side: Side) -> bool {
        self.servers[side].heard_process() == Some(self.incarnations[side.other()])
    }

    /// Whether both servers hear each other, or one of them ended.
    fn is_connected(&self) -> bool {
        self.running().count() < 2 || Side::BOTH.into_iter().all(|side| self.hears_peer(side))
    }

    /// Whether two running servers end soon after their applications drop their outboxes. Each
    /// application must learn that its peer left.
    fn shuts_down(&mut self) -> bool {
        if self.running().count() < 2 {
            return true;
        }
        for server in &mut self.servers {
            server.outbox = None;
        }
        // If the sender is shutting down without having finished, the receiver would wait for it to
        // restart. So drop the receiver too.
        if self
            .running()
            .any(|output| output.ending().map(Ending::phase) == Some(ServerPhase::ShuttingDown))
        {
            let requests = &self.servers[Side::Receiver].requests;
            requests.try_send(OutputRequest::End(Ending::Drop)).unwrap();
        }
        let ended = self.reaches(|it| it.running().count() == 0, HEARTBEAT / 2);
        ended && self.audit.is_complete() && self.saw_goodbye == [true; 2]
    }

    /// Runs the servers until all their threads wait and `goal` holds. Returns `false` if that
    /// takes longer than `timeout`, or in case of a livelock or a violation of safety.
    fn reaches(&mut self, goal: impl Fn(&Self) -> bool, timeout: Duration) -> bool {
        let deadline = self.now + timeout;
        while self.turns < MAX_TURNS && self.audit.violation.is_none() {
            let before = self.turns;
            for side in Side::BOTH {
                self.run_due_threads(side);
            }
            if self.turns > before {
                continue;
            }
            if goal(self) {
                return true;
            }
            match self.servers.iter().filter_map(Threads::poll_timeout).min() {
                Some(due) if due <= deadline => self.now = due,
                _ => return false,
            }
        }
        false
    }

    fn run_due_threads(&mut self, side: Side) {
        if self.servers[side].is_output_due(self.now) {
            let heard_process = self.servers[side].heard_process();
            let effects = self.servers[side].turn_output(self.now);
            let receiver = Some(self.incarnations[Side::Receiver]);
            if side == Side::Sender
                && heard_process == receiver
                && effects.heard_process == receiver
            {
                self.audit.check_acknowledged_by_current_receiver(&effects);
            }
            self.apply(side, effects);
        }
        if self.servers[side].is_input_due(self.now) {
            let effects = self.servers[side].turn_input(self.now);
            self.apply(side, effects);
        }
    }

    fn apply(&mut self, side: Side, effects: Effects) {
        self.turns += 1;
        self.audit.observe(side, &effects);
        self.saw_goodbye[side] |= effects.events.iter().any(|it| matches!(it, Event::Left { .. }));
        for frame in effects.frames {
            self.servers[side.other()].arrivals.put(frame);
        }
    }
}
