//! The boundary between the relay and its server.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use crate::diagnosis::Diagnosis;
use crate::event::Event;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Server;

/// How long `offer` waits for space in a peer's outbox for control messages. If the wait times out,
/// the relay retries later. That outbox fills up only if its capacity is tiny.
const CONTROL_TIMEOUT: Duration = Duration::from_millis(10);

/// A link counts as busy if it has at least this many unacknowledged bytes.
///
/// The relay avoids resending credits over a busy link, because they would go through a second
/// outbox. A link that serves two outboxes caps its bytes in flight at about this value (more if
/// the latency is high). That cap slows down only a link that would otherwise exceed it.
const BUSY_BYTES: u64 = 512 << 10;

/// What the relay needs from a [`Server`] besides its mailbox. The simulation implements this
/// without threads or sockets.
pub(in crate::job) trait RelayServer {
    fn pid(&self) -> Pid;
    fn incarnation(&self) -> Incarnation;
    fn events(&self) -> &Receiver<Event>;
    fn diagnose(&self, peer: Pid) -> Option<Diagnosis>;

    /// Returns whether the link to `peer` has so many unacknowledged bytes that sending through a
    /// second outbox would reduce its throughput.
    fn is_link_busy(&self, peer: Pid) -> bool;

    /// Puts an envelope into one of the server's outboxes, and may wait briefly for space. Returns
    /// whether it has succeeded.
    fn offer(&self, outbox: &Sender<Envelope>, envelope: Envelope) -> bool;
}

impl RelayServer for Server {
    fn pid(&self) -> Pid {
        self.pid()
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation()
    }

    fn events(&self) -> &Receiver<Event> {
        self.events()
    }

    fn diagnose(&self, peer: Pid) -> Option<Diagnosis> {
        self.diagnose(peer)
    }

    fn is_link_busy(&self, peer: Pid) -> bool {
        self.stats_of(peer).is_some_and(|stats| stats.window_bytes >= BUSY_BYTES)
    }

    fn offer(&self, outbox: &Sender<Envelope>, envelope: Envelope) -> bool {
        outbox.send_timeout(envelope, CONTROL_TIMEOUT).is_ok()
    }
}
