//! The boundary between the relay and its server.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use crate::diagnosis::Diagnosis;
use crate::event::Event;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Server;

/// Each peer has a dedicated outbox for control messages, which fills up only if its capacity is
/// tiny. A send to a full one waits this long, then fails and is retried later.
const CONTROL_TIMEOUT: Duration = Duration::from_millis(10);

/// While a second outbox is in use, a link keeps about this many bytes in flight, or more on a long
/// path. A link with fewer unacknowledged bytes is therefore not slowed down.
const BUSY_BYTES: u64 = 512 << 10;

/// What the relay needs from a [`Server`] besides its mailbox. The simulation implements this
/// without threads or sockets.
pub(in crate::job) trait Carrier {
    fn pid(&self) -> Pid;
    fn incarnation(&self) -> Incarnation;
    fn events(&self) -> &Receiver<Event>;
    fn diagnose(&self, peer: Pid) -> Option<Diagnosis>;

    /// Returns whether so much is on its way to `peer` that a second outbox would slow it down.
    fn is_link_busy(&self, peer: Pid) -> bool;

    /// Puts an envelope into one of the server's outboxes, and may wait briefly for space. Returns
    /// whether it has succeeded.
    fn offer(&self, outbox: &Sender<Envelope>, envelope: Envelope) -> bool;
}

impl Carrier for Server {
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
