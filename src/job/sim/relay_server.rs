//! What a relay sees of its simulated server.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use fastrand::Rng;

use crate::diagnosis::{Diagnosis, Observations, PeerCondition};
use crate::event::Event;
use crate::id::{Incarnation, Pid};
use crate::job::relay::RelayServer;
use crate::job::sim::scenario::index;
use crate::message::Envelope;
use crate::server::Mailbox;
use crate::stats::ConnectionFailure;
use crate::time::Time;

/// The parts of a server that its relay owns.
pub(super) struct ServerEnds {
    pub(super) relay_server: SimulatedRelayServer,
    pub(super) mailbox: Mailbox,
    pub(super) status_outboxes: BTreeMap<Pid, Sender<Envelope>>,
}

pub(super) struct SimulatedRelayServer {
    pub(super) pid: Pid,
    pub(super) incarnation: Incarnation,
    pub(super) events: Receiver<Event>,
    pub(super) links: Rc<RefCell<Vec<LinkReport>>>,
    pub(super) random: RefCell<Rng>,
}

/// The state of a simulated server's link to one peer. The network updates it, and the relay reads
/// it through `diagnose` and `is_link_busy`.
#[derive(Clone, Copy, Default)]
pub(super) struct LinkReport {
    pub(super) refused_for: Option<Duration>,
    pub(super) is_busy: bool,
}

impl RelayServer for SimulatedRelayServer {
    fn pid(&self) -> Pid {
        self.pid
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    fn events(&self) -> &Receiver<Event> {
        &self.events
    }

    fn diagnose(&self, peer: Pid) -> Option<Diagnosis> {
        let refused_for = self.links.borrow()[index(peer)].refused_for?;
        Some(diagnosis(peer, Some(refused_for)))
    }

    fn is_link_busy(&self, peer: Pid) -> bool {
        self.links.borrow()[index(peer)].is_busy
    }

    fn offer(&self, outbox: &Sender<Envelope>, envelope: Envelope) -> bool {
        let is_full = self.random.borrow_mut().u8(..20) == 0;
        !is_full && outbox.send(envelope).is_ok()
    }
}

/// Returns the diagnosis of a peer that is down.
pub(super) fn diagnosis(peer: Pid, refused_for: Option<Duration>) -> Diagnosis {
    let mut observations = Observations::new();
    if refused_for.is_some() {
        observations.handle_connect_outcome(
            Err(ConnectionFailure::Refused),
            refused_for,
            Time::START,
        );
    }
    observations.diagnose(peer, PeerCondition::Down, None, Time::START)
}
