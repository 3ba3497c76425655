//! The options and the state that all parts of a server share.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::id::{IncarnationNumber, Pid};
use crate::link::frame::ClusterId;
use crate::link::{LinkEnds, LinkLimits};
use crate::server_kind::ServerKind;
use crate::threads::calls::asker_tracker::AskerTracker;
use crate::threads::calls::{CallLimits, SharedCallTable};
use crate::threads::channels::flush::FinalFlushResults;
use crate::threads::reporting::counters::{PeerCounters, ServerCounters};
use crate::threads::reporting::events::{EventChannel, EventQuota, EventSink};
use crate::threads::reporting::rejections::RejectionReporter;

/// The validated options of a server.
#[derive(Clone, Debug)]
pub(crate) struct ServerOptions {
    pub(crate) own: Pid,
    pub(crate) peers: Vec<Pid>,
    pub(crate) kind: ServerKind,
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: IncarnationNumber,
    pub(crate) limits: LinkLimits,
    pub(crate) call_limits: CallLimits,
    pub(crate) outbox_capacity: usize,
    pub(crate) inbox_capacity: usize,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) linger: Duration,
}

/// Provides the options and the shared state to both threads, and to peers that are added later.
pub(crate) struct SharedServerState {
    pub(crate) options: ServerOptions,
    pub(crate) counters: Arc<ServerCounters>,
    pub(crate) call_table: Arc<SharedCallTable>,
    pub(crate) asker_tracker: Arc<AskerTracker>,
    pub(crate) final_results: Arc<FinalFlushResults>,
    /// The channel of events to the application. The reference is weak, so that the channel closes
    /// after both threads end.
    pub(crate) events: Weak<EventChannel>,
}

impl SharedServerState {
    pub(super) fn ends(&self, peer: Pid) -> LinkEnds {
        let ServerOptions { own, cluster, incarnation, .. } = self.options;
        LinkEnds { cluster, own, peer, incarnation }
    }

    /// Returns the counters of a peer. If `peer` is not currently a peer of this server, returns
    /// new counters that appear in no statistics.
    pub(super) fn peer_counters(&self, peer: Pid) -> Arc<PeerCounters> {
        self.counters.of(peer).unwrap_or_else(|| PeerCounters::new(peer))
    }

    /// Returns the channel of events. If the input and output threads have both exited, that
    /// channel no longer exists, and the result discards all events.
    pub(super) fn event_channel(&self) -> Arc<EventChannel> {
        self.events.upgrade().unwrap_or_else(|| {
            let (closed, _) = EventChannel::new(Arc::clone(&self.counters));
            closed
        })
    }

    /// Creates a handle that sends events to the application, and lets at most `quota` of them be
    /// unread.
    pub(super) fn sink(&self, quota: EventQuota) -> EventSink {
        self.event_channel().sink(quota)
    }

    pub(super) fn rejection_reporter(&self) -> RejectionReporter {
        RejectionReporter::new(self.sink(EventQuota::REJECTIONS), Arc::clone(&self.counters))
    }
}
