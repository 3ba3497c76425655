//! Finds the failed connections and the rejections of the transport.

use std::mem::discriminant;

use raft_cluster::{ConnectionFailures, Rejection, Rejections, Stats};

use crate::engine::{ConnectivityFault, PeerFault, TransportFault};

/// Compares successive statistics. Only events carry the details of a rejection, but they can be up
/// to a minute apart, so the counters are used to tell whether rejections continue.
#[derive(Debug, Default)]
pub(super) struct TransportFaults {
    stats: Stats,
    /// The latest rejection of each kind.
    rejections: Vec<Rejection>,
}

impl TransportFaults {
    pub(super) fn handle_rejection(&mut self, rejection: Rejection) {
        self.rejections.retain(|known| discriminant(known) != discriminant(&rejection));
        self.rejections.push(rejection);
    }

    /// Returns the faults since the last call.
    pub(super) fn poll(&mut self, stats: Stats) -> Vec<TransportFault> {
        let before = std::mem::replace(&mut self.stats, stats);
        let mut faults = Vec::new();
        for &rejection in &self.rejections {
            let Some((fault, count)) = rejected(rejection, &self.stats.rejections) else {
                continue;
            };
            if rejected(rejection, &before.rejections).is_some_and(|(_, before)| count > before) {
                faults.push(TransportFault::Rejected(fault));
            }
        }
        for peer in &self.stats.peers {
            let before = before.peer(peer.pid).map(|peer| peer.connection_failures);
            if let Some(fault) = new_failure(before.unwrap_or_default(), peer.connection_failures) {
                faults.push(TransportFault::ConnectionFailed(peer.pid, fault));
            }
        }
        faults
    }
}

/// Returns the first fault whose counter increased.
fn new_failure(before: ConnectionFailures, now: ConnectionFailures) -> Option<PeerFault> {
    for ((fault, count), (_, earlier_count)) in failed(now).into_iter().zip(failed(before)) {
        if count > earlier_count {
            return Some(fault);
        }
    }
    None
}

/// Returns the fault and its counter. Other rejections are no sign of a peer: any port scanner causes them.
fn rejected(rejection: Rejection, counts: &Rejections) -> Option<(ConnectivityFault, u64)> {
    Some(match rejection {
        Rejection::UnlistedKey => (ConnectivityFault::UnlistedKey, counts.unlisted_key),
        Rejection::WrongServerKey => (ConnectivityFault::OwnKeyRejected, counts.wrong_server_key),
        Rejection::OtherSecurity => (ConnectivityFault::MissingKey, counts.other_security),
        Rejection::OtherCluster => (ConnectivityFault::ClusterName, counts.other_cluster),
        Rejection::Version(version) => {
            (ConnectivityFault::TransportVersion(version), counts.version)
        }
        Rejection::Conflict(pid) => {
            (ConnectivityFault::Peer(pid, PeerFault::Cloned), counts.conflict)
        }
        Rejection::UnknownSender(pid) => {
            (ConnectivityFault::Peer(pid, PeerFault::NotListed), counts.unknown_sender)
        }
        _ => return None,
    })
}

/// Returns the faults and their counters. A process that ends may break a handshake, so refusals come first.
fn failed(counts: ConnectionFailures) -> [(PeerFault, u64); 5] {
    [
        (PeerFault::UnknownHost, counts.name),
        (PeerFault::Refused, counts.refused),
        (PeerFault::Handshake, counts.handshake),
        (PeerFault::Silent, counts.silent),
        (PeerFault::Unreachable, counts.unanswered + counts.unreachable),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_a_fault_while_its_counter_rises() {
        let mut transport_faults = TransportFaults::default();
        transport_faults.handle_rejection(Rejection::Version(9));
        let polls = [1, 2, 2].map(|count| {
            let mut stats = Stats::default();
            stats.rejections.version = count;
            transport_faults.poll(stats).pop()
        });
        let fault = Some(TransportFault::Rejected(ConnectivityFault::TransportVersion(9)));
        assert_eq!(polls, [fault, fault, None]);
    }
}
