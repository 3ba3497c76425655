//! Detects failed connections and rejected peers in the transport's statistics, so that the engine
//! can report them.

use std::mem::discriminant;

use raft_cluster::{ConnectionFailures, Rejection, Rejections, Stats};

use crate::engine::{ConnectivityFault, PeerFault, TransportFault};

/// Finds new faults by comparing the transport's statistics with those of the previous poll.
///
/// A rejected connection needs two sources. Only the transport's events carry the details of a
/// rejection, but they can be up to a minute apart. The counters in the statistics show whether
/// rejections of that kind are still happening.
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

    /// Returns the faults that have occurred since the previous call.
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

/// Returns the fault that a rejection indicates, and the current count of rejections of that kind.
/// Returns `None` for the kinds that are not reported as faults. For example, any port scanner can
/// cause a malformed frame or a failed handshake, so these do not point to a misconfigured peer.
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

/// Pairs each kind of connection fault with its counter, in order of precedence. `Refused` comes
/// before `Handshake` because a peer that exits can cause both, and the broken handshake would then
/// be the misleading one.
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
