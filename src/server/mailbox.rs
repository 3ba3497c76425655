//! The channels of a server.

use crossbeam_channel::{Receiver, Sender};

use crate::message::Envelope;

/// The two channels between an application and its server. The application sends through the outbox
/// and receives from the inbox.
///
/// The outbox and the inbox can be moved, cloned and dropped independently, so many threads can
/// fill one outbox, or share the work of one inbox.
///
/// When every outbox sender is dropped, the server sends all queued messages and tells its peers
/// that it has [finished](crate::Server#ending).
///
/// When the inbox is dropped, the messages in it are [lost](crate::Loss::Unread). The peers then
/// keep further messages until this server restarts, up to their
/// [send window](crate::Builder::window).
///
/// Keep the outbox even if the server only receives. Dropping it begins to end the server, so the
/// inbox would end once the current peers have finished. Beware that a closure which uses only
/// `mailbox.inbox` does not capture the outbox, which may then be dropped elsewhere. So leave the
/// mailbox in `main`, and read the inbox there, as the example of [`Drainer`](crate::Drainer) does.
/// Give any further worker threads clones of the channels.
///
/// Later versions may add fields. To take a mailbox apart, write
/// `let Mailbox { outbox, inbox, .. } = mailbox`.
///
/// # Backpressure
///
/// The [window](crate::Builder::window) limits how many bytes a peer may leave unacknowledged. If a
/// message does not fit into the window of a live peer, the message waits, and **so do all messages
/// behind it in the same outbox**. This means that a broadcast is only as fast as the slowest
/// living peer, and a message to a stuck peer delays the messages to all others.
///
/// [`Event::Stalled`](crate::Event::Stalled) reports a peer that blocks an outbox for a whole
/// heartbeat interval. A steadily slow reader may cause only shorter waits, and so no event.
/// [`PeerStats::blocked`](crate::PeerStats::blocked) adds up all waits for a peer.
///
/// By default, a peer that is away blocks an outbox for at most the [linger
/// time](crate::OnOutage::Linger). Messages that exceed its window are then returned to the sender.
/// If you read the returned messages [too slowly](crate::Event#unread-events), the outbox also
/// blocks until you catch up. [`Builder::on_outage`](crate::Builder::on_outage) can change both the
/// wait for the peer and the wait for you.
///
/// An outbox is bounded in messages, not in bytes, so a slow peer can fill the memory with large
/// messages: see [`Builder::outbox_capacity`](crate::Builder::outbox_capacity).
///
/// There are two ways to avoid blocking:
///
/// - Send with [`Envelope::or_return`]. If the peer's window is full, or the peer is not up, the
///   message is returned to the sender at once. An outbox that contains only such messages never
///   blocks.
/// - Give each peer an [outbox](crate::Server::outbox_to) and a sending thread of its own. One loop
///   that feeds several outboxes still waits for the slowest peer.
///
/// ## Deadlocks
///
/// The thread that reads the inbox must not wait for an outbox. Otherwise two servers can fill each
/// other's windows, and each waits for the other to read. Even the `send` of a
/// [`reply`](Envelope::reply) can wait, if another thread sends through the same outbox.
///
/// Two servers also deadlock if each sends more than the buffers between them hold before it begins
/// to read. Choose one of these solutions:
///
/// - Answer with an [`Asker`](crate::Asker), and ask from a thread that does not read the inbox.
/// - Leave all sending to a separate thread. The thread that reads the inbox passes its outgoing
///   messages to the sending thread through an unbounded channel. When you
///   [stop](crate::Server#stopping-by-hand), let the sending thread read that channel to the end.
/// - Run a finite program as a [`Job`](crate::Job), whose inboxes grow to resolve a deadlock.
///
/// A peer seems stuck if it is up, but has acknowledged nothing for 10 s while an outbox, `flush`
/// or `finish` waits for it. It may just be slow or draining, or it may be in such a deadlock. The
/// server warns about a stuck peer only once, and not after you have drained, shut down or dropped
/// the server.
///
/// # One thread for everything
///
/// The example `election` handles messages and timers in one `select!` loop. Such a thread must
/// block nowhere else:
///
/// - **Send heartbeats with [`or_return`](Envelope::or_return).** Ordinary ones would pile up for a
///   dead peer, and reach it in a burst when it returns. No peer can block an outbox that holds
///   only such messages.
/// - **Send large messages through [`outbox_to`](crate::Server::outbox_to),** even with
///   `or_return`. An outbox keeps its order, so heartbeats cannot pass a snapshot in the same one.
/// - **Send ordinary messages through `outbox_to` too,** with `try_send` or in an arm of the
///   `select!`. If a message does not fit into the outbox, keep it in a queue of your own. Always
///   keep reading the inbox, and bound your queue by limiting every server's outstanding requests.
/// - `answer` never blocks, but `ask` does. Broadcast a request and note who responds, as
///   `election` does, or use [`Asker::calls`](crate::Asker::calls). After the loop, drop the
///   caller and read its results to their end, or you abandon the open calls without an error.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Mailbox {
    /// Sends envelopes to the peers. Sending blocks while the outbox is full, and one slow peer can
    /// keep it full. See [Backpressure](Mailbox#backpressure).
    pub outbox: Sender<Envelope>,
    /// Receives envelopes from the peers.
    ///
    /// When you [drain](crate::Server::drain) or end the server, the inbox ends: you can still read
    /// the messages in it, and then the channel is disconnected.
    ///
    /// Once every outbox of this server is dropped and empty, the server waits for its peers. An
    /// [`Asker`](crate::Asker) counts as an outbox. The inbox ends as soon as each peer has
    /// finished sending or is lost. A peer is lost once it has been away for the
    /// [linger time](crate::Builder::linger), which makes [`finish`](crate::Server::finish) fail.
    /// A peer also counts as finished if it has dropped its outboxes because of a failure, so the
    /// end of the inbox does not prove that you have all its data. For that, run a
    /// [`Job`](crate::Job).
    ///
    /// If you drop the inbox, the server notices only at its next attempt to deliver an envelope.
    /// The server then tells its peers. If the inbox holds a whole window of unread messages, the
    /// server delays that attempt, because you may just be reading slowly. It waits somewhat longer
    /// than you have recently paused between two reads.
    ///
    /// The server can also fail to notice that you have dropped the inbox. Suppose that large
    /// unread messages fill the inbox to twice the [window](crate::Builder::window) size. The
    /// server pauses delivery to bound its memory. If you drop the inbox during this pause, the
    /// peers' outboxes stay blocked until you end the server.
    pub inbox: Receiver<Envelope>,
}
