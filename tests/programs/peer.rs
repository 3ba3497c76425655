//! A server in the test's own process, which plays the peer of a program.

use std::time::Instant;

use harness::{BOUND, Site, poll};
use raft_cluster::{Builder, Bytes, Envelope, Mailbox, OnOutage, Pid, Server};
use serde::Deserialize;
use serde_json::json;

use crate::program::PROGRAM;

/// The pid of the peer, to which `producer` sends.
pub const PEER: Pid = Pid::new(1);

pub struct Peer {
    pub mailbox: Mailbox,
    pub server: Server,
}

/// A message of the example `election`.
#[derive(Debug, Deserialize)]
pub struct RaftMessage {
    pub term: u64,
    pub kind: String,
}

/// Encodes a [`RaftMessage`].
pub fn raft_message(kind: &str, term: u64) -> String {
    json!({"kind": kind, "term": term}).to_string()
}

impl Peer {
    pub fn start(site: &Site) -> Self {
        Self::start_with(Server::builder(&site.config(), PEER))
    }

    /// Starts a peer whose inbox is full from the beginning.
    pub fn start_stuck(site: &Site) -> Self {
        Self::start_with(Server::builder(&site.config(), PEER).inbox_capacity(0))
    }

    pub fn start_with(builder: Builder) -> Self {
        let builder = builder.on_outage(OnOutage::Wait).peer_timeout(BOUND);
        let (mailbox, server) = builder.start().unwrap();
        Self { mailbox, server }
    }

    /// Sends messages to the program, and waits until all have entered its inbox.
    pub fn deliver(&self, messages: impl IntoIterator<Item = impl Into<Bytes>>) {
        let stats = || self.server.stats_of(PROGRAM).unwrap();
        let mut total = stats().accepted;
        for message in messages {
            self.send(message);
            total += 1;
        }
        poll("the acknowledgements", stats, |stats| stats.acknowledged >= total);
    }

    pub fn send(&self, message: impl Into<Bytes>) {
        self.mailbox.outbox.send_timeout(Envelope::to(PROGRAM, message), BOUND).unwrap();
    }

    pub fn receive(&self) -> Envelope {
        self.mailbox.inbox.recv_timeout(BOUND).expect("the program sends a message")
    }

    /// Yields the messages of `election`. They never end, so all of them share one time limit.
    pub fn raft_messages(&self) -> impl Iterator<Item = RaftMessage> {
        let deadline = Instant::now() + BOUND;
        std::iter::repeat_with(move || {
            let envelope = self.mailbox.inbox.recv_deadline(deadline);
            envelope.expect("the awaited message arrives").parse_json().unwrap()
        })
    }

    /// Votes for the program until it leads this term or a later one.
    pub fn elect_program(&self, min_term: u64) {
        for message in self.raft_messages() {
            match message.kind.as_str() {
                "RequestVote" => self.deliver([raft_message("Vote", message.term)]),
                "Heartbeat" if message.term >= min_term => return,
                _ => {}
            }
        }
    }

    /// Stops gracefully, and returns the rest of the inbox.
    pub fn stop(self) -> Vec<Envelope> {
        self.server.drain(BOUND);
        let rest = self.mailbox.inbox.iter().collect();
        self.server.shutdown().unwrap();
        rest
    }
}
