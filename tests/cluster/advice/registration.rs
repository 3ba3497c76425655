use std::collections::HashMap;
use std::time::Duration;

use raft_cluster::crossbeam_channel::RecvTimeoutError;
use raft_cluster::{Incarnation, Mailbox, PeerState, Pid, Server};

/// Keeps telling `update` which workers have registered with a message, and are up.
pub fn serve(mailbox: &Mailbox, server: &Server, update: impl Fn(HashMap<Pid, Incarnation>)) {
    let mut registered = HashMap::new();
    loop {
        match mailbox.inbox.recv_timeout(Duration::from_millis(100)) {
            Ok(envelope) => {
                registered.insert(envelope.from, envelope.incarnation);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let mut workers = registered.clone();
        workers.retain(|pid, incarnation| is_up(server, *pid, *incarnation));
        update(workers);
    }
}

/// A worker that is `Down`, `OneWay`, `Left` or removed is not up.
fn is_up(server: &Server, pid: Pid, incarnation: Incarnation) -> bool {
    let Some(peer) = server.stats_of(pid) else { return false };
    peer.state == PeerState::Up && peer.incarnation == Some(incarnation)
}
