//! Waits for the peers and the messages of a server.

use harness::{BOUND, poll};
use raft_cluster::{Envelope, Mailbox, PeerState, PeerStats, Server};

/// Waits until the statistics of all peers are as wanted.
#[track_caller]
pub fn await_peers(server: &Server, is_wanted: impl Fn(&PeerStats) -> bool) {
    let what = format!("the peers of server {}", server.pid());
    poll(&what, || server.stats().peers, |peers| peers.iter().all(&is_wanted));
}

#[track_caller]
pub fn await_all_up(server: &Server) {
    await_peers(server, |peer| peer.state == PeerState::Up);
}

#[track_caller]
pub fn receive(mailbox: &Mailbox) -> Envelope {
    mailbox.inbox.recv_timeout(BOUND).expect("an envelope arrives")
}
