//! What a relay sees of its simulated server.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use fastrand::Rng;

use crate::diagnosis::{Diagnosis, Observations, PeerCondition};
use crate::event::Event;
use crate::id::{Incarnation, IncarnationNumber, Pid};
use crate::job::relay::RelayServer;
use crate::job::sim::scenario::index;
use crate::message::Envelope;
use crate::server::Mailbox;
use crate::server_kind::ServerKind;
use crate::stats::ConnectionFailure;
use crate::tests::fixtures::process;
use crate::time::Time;

const HEARTBEAT: Duration = Duration::from_secs(1);

/// The process of any service. No job has this number.
const SERVICE: IncarnationNumber = process(u64::MAX);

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
    /// For how long a service at the peer's port has been accepting connections and sending frames.
    pub(super) service_met_for: Option<Duration>,
    pub(super) is_busy: bool,
}

impl LinkReport {
    /// Returns the diagnosis of a peer that is down.
    pub(super) fn diagnosis(self, peer: Pid) -> Diagnosis {
        let mut observations = Observations::new();
        if let Some(met_for) = self.service_met_for {
            observations.handle_connect_outcome(Ok(()), None, Time::START);
            for at in [Time::START, Time::START + met_for] {
                observations.handle_other_kind(ServerKind::Standalone, SERVICE, HEARTBEAT, at);
            }
        } else if self.refused_for.is_some() {
            let refusal = Err(ConnectionFailure::Refused);
            observations.handle_connect_outcome(refusal, self.refused_for, Time::START);
        }
        observations.diagnose(peer, PeerCondition::Down, None, Time::START)
    }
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
        let link = self.links.borrow()[index(peer)];
        let has_cause = link.refused_for.is_some() || link.service_met_for.is_some();
        has_cause.then(|| link.diagnosis(peer))
    }

    fn is_link_busy(&self, peer: Pid) -> bool {
        self.links.borrow()[index(peer)].is_busy
    }

    fn offer(&self, outbox: &Sender<Envelope>, envelope: Envelope) -> bool {
        let is_full = self.random.borrow_mut().u8(..20) == 0;
        !is_full && outbox.send(envelope).is_ok()
    }
}
