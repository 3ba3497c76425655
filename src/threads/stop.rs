//! How a server stops: an optional [`drain`], and then an [`ending`].
//!
//! In a drain, the server accepts no more messages, while the application handles the rest of its
//! inbox. In an ending, the server sends its last messages and a goodbye, and its threads exit.
//!
//! The timers in this table bound the waits of a stop. A *fixed* drain is one that began with a
//! timeout.
//!
//! | timer | bounds the wait of | runs | runs out | starts anew |
//! |---|---|---|---|---|
//! | `DrainDeadlines::times_out_at` | the whole stop, except for its last frames | from the start of the drain | at the timeout of a fixed drain. In any other drain, at the time that `OutputRequest::LimitDrain` sets | never |
//! | `DrainDeadlines::lingers_until` | an outbox under `OnOutage::Linger`, for a peer that is away or exiting. In a fixed drain, also a call that has no peer to ask | from the start of the drain | after a quarter of a fixed drain's timeout. In any other drain, after `PEER_RESTART_TIME` | never. But unless the drain is fixed, an outbox may wait for another `PEER_RESTART_TIME` whenever the peer begins to exit or goes away |
//! | `Callee::absent_for` | a call that has no peer to ask, in a drain that is not fixed | while the peer is not ready for questions, or is *unresponsive*: a call to it has timed out or waited in vain, and it has answered or refused no question since | after `PEER_RESTART_TIME` | once the peer is ready, and not unresponsive |
//! | `PeerSender::linger_timer`, a `LingerTimer` | an outbox under `OnOutage::Linger` | while the peer is away or exiting | by the rules in the documentation of that option | once the peer has been present for the linger time |
//! | `PeerSender::absence` | an ending | from when the peer goes away, even if it comes back only to exit | after the linger time | once the peer is present, or takes a message |
//! | `PeerSender::departure` | an ending after a drain, for a peer that has not acknowledged all ordinary messages | while the peer is silent, shutting down or without an open inbox | after the linger time. But the ending waits at least for the linger time from its own start | once the peer is heard, has an open inbox, and is not shutting down |
//! | `PeerReceiver::absence` | the inbox, once all outboxes are dropped | while the peer cannot send to this server | after the linger time | once the peer can send. For a peer that has just started, also when the last outbox is dropped |
//! | `InboxEndTimer` | the inbox, once all outboxes are dropped | while no message arrives | after the idle timeout, if there is one | at each message |
//! | `EndingTimer` | an ending | from the start of the ending | by the `WaitPolicy` for each peer | when the kind of ending changes |
//!
//! Four separate timers measure the linger time for each peer, because the documentation promises
//! four different waits.
//!
//! The drain of a `Service` has no timeout by default. Instead, the service's
//! [watchdog](crate::service::watchdog) looks at the peers that the drain waits for, and the
//! service sets a timeout when the watchdog gives up. The header of that module lists the
//! watchdog's own times.

pub(crate) mod drain;
pub(crate) mod ending;
