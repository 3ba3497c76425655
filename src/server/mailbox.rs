//! The channels of a server.

use crossbeam_channel::{Receiver, Sender};

use crate::message::Envelope;

/// The two channels between an application and its server. The application sends through the outbox
/// and receives from the inbox.
///
/// Both ends can be moved, cloned and dropped independently. When every outbox sender is dropped,
/// the server sends all queued messages and leaves the cluster. When the inbox is dropped, the messages
/// in it are lost. The peers keep further ones for the next process of this server, up to their
/// [window](crate::Builder::window).
///
/// A server that only reads must keep its outbox, too. A closure that uses only `mailbox.inbox`
/// does not capture the outbox, which may then be dropped elsewhere. To avoid that, move the whole
/// mailbox:
///
/// ```no_run
/// use std::thread;
/// use raft_cluster::{Config, Pid, Server};
///
/// let config = Config::load("config.json")?;
/// let (mailbox, server) = Server::start(&config, Pid::new(1))?;
/// thread::spawn(move || {
///     let mailbox = mailbox; // captures the outbox, too
///     for envelope in &mailbox.inbox {
///         println!("{} sent {:?}", envelope.from, envelope.msg);
///     }
/// });
/// // Later:
/// server.shutdown(); // ends the inbox
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Later versions may add fields. To take a mailbox apart, write
/// `let Mailbox { outbox, inbox, .. } = mailbox`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Mailbox {
    /// Sends envelopes to the peers. Sending blocks while the outbox is full, and the outbox stays
    /// full while a peer blocks it. See [`Event::Stalled`](crate::Event::Stalled).
    pub outbox: Sender<Envelope>,
    /// Receives envelopes from the peers.
    ///
    /// After every outbox of this server is dropped, the inbox ends as soon as all peers have left.
    /// It also ends then if no envelope arrives for the [idle timeout](crate::Builder::idle_timeout).
    ///
    /// If you drop the inbox, the server notices that at the next envelope, and tells its peers. There is one
    /// exception. If the inbox was left unread until it held two [windows](crate::Builder::window) of large messages,
    /// the server puts no further envelope into it, and so cannot notice the drop. The peers then stay blocked until
    /// you end the server.
    pub inbox: Receiver<Envelope>,
}
