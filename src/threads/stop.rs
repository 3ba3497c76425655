//! How a server stops: an optional [`drain`], and then an [`ending`].
//!
//! In a drain, the server accepts no more messages, while the application handles the rest of its
//! inbox. In an ending, the server sends its last messages and a goodbye, and its threads exit.
//!
//! These timers bound the waits of a stop:
//!
//! | timer | bounds the wait of | runs | runs out | starts anew |
//! |---|---|---|---|---|
//! | `DrainDeadlines::times_out_at` | everything | from the start of the drain | at the drain's timeout, if it has one | never |
//! | `DrainDeadlines::lingers_until` | an outbox, for an absent peer. With a timeout, also that of a call | from the start of the drain | after a quarter of the timeout, or else after `PEER_RESTART_TIME` | without a timeout, in each absence |
//! | `Callee::absent_for` | a call, in a drain without a timeout | while the peer is not ready for questions, or has let a call wait in vain | after `PEER_RESTART_TIME` | once the peer is ready, and has answered since any call that waited in vain |
//! | `PeerSender::linger_timer`, a `LingerTimer` | an outbox | while the peer is away or exiting | by the rules of `OnOutage::Linger` | once the peer has stayed for the linger time |
//! | `PeerSender::absence` | an ending | while the peer is away | after the linger time | once the peer is present, or takes a message |
//! | `PeerSender::departure` | an ending after a drain | while the peer is silent, shutting down or without an inbox | after the linger time | once the peer is none of these |
//! | `PeerReceiver::absence` | the inbox, once all outboxes are dropped | while the peer cannot send to this server | after the linger time | once the peer can send |
//! | `InboxEndTimer` | the inbox, once all outboxes are dropped | while no message arrives | after the idle timeout, if there is one | at each message |
//! | `EndingTimer` | an ending | from the start of the ending | by the `WaitPolicy` for each peer | when the kind of ending changes |
//!
//! Four separate timers measure the linger time for each peer, because the documentation promises
//! four different waits.
//!
//! The drain of a `Service` has no timeout by default. Instead, the service's
//! [watchdog](crate::service::watchdog) looks at the peers that the drain waits for, and sets a
//! timeout when it gives up. The header of that module lists the watchdog's own times.

pub(crate) mod drain;
pub(crate) mod ending;
