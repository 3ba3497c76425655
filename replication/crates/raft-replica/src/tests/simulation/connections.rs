//! Tells the servers why their connections fail, as the real transport does. `health` checks that
//! each warning ends.

use bytes::Bytes;

use super::*;
use crate::engine::{ConnectivityFault, PeerFault, TransportFault};

/// Reports the cause of each broken connection of a server.
pub(super) fn report_failures(cluster: &mut Journals, pid: Pid) {
    let Some(process) = cluster.process(pid) else { return };
    let peers = process.peers.keys().copied().filter(|peer| !cluster.reaches(pid, *peer));
    for peer in peers.collect::<Vec<_>>() {
        let fault = cause(cluster, pid, peer);
        report(cluster, pid, TransportFault::ConnectionFailed(peer, fault));
        if let Some(rejection) = rejection(cluster, pid, fault) {
            report(cluster, peer, TransportFault::Rejected(rejection));
        }
    }
}

fn cause(cluster: &Journals, pid: Pid, peer: Pid) -> PeerFault {
    if !cluster.servers.contains_key(&peer) {
        return PeerFault::UnknownHost;
    }
    let url = &cluster.process(pid).unwrap().peers[&peer].url;
    match cluster.process(peer) {
        _ if !cluster.network.connects(pid, peer) => PeerFault::Unreachable,
        None if matches!(cluster.exit(peer), Some(Exit::Stopped(_))) => PeerFault::Left,
        None => PeerFault::Refused,
        Some(process) if process.url != *url => PeerFault::UnknownHost,
        Some(process) if !process.peers.contains_key(&pid) => PeerFault::Silent,
        Some(_) => PeerFault::Handshake,
    }
}

/// Returns what the other end of a server's failed connection sees.
fn rejection(cluster: &Journals, pid: Pid, fault: PeerFault) -> Option<ConnectivityFault> {
    match fault {
        PeerFault::Silent => Some(ConnectivityFault::Peer(pid, PeerFault::NotListed)),
        PeerFault::Handshake if cluster.servers[&pid].key.is_some() => {
            Some(ConnectivityFault::UnlistedKey)
        }
        PeerFault::Handshake => Some(ConnectivityFault::MissingKey),
        _ => None,
    }
}

/// Runs a wrong program in the place of a server for a moment. The others reject its connections or
/// its packets.
pub(super) fn run_wrong_program(cluster: &mut Journals, pid: Pid, random: &mut Rng) {
    let rejections = [
        ConnectivityFault::ClusterName,
        ConnectivityFault::OwnKeyRejected,
        ConnectivityFault::TransportVersion(2),
        ConnectivityFault::Peer(pid, PeerFault::Cloned),
    ];
    let rejection = random.choice(rejections).filter(|_| random.bool());
    // A later release no longer speaks the first version of the protocol.
    let packet = random.choice([&b"M\x02\x03\x03"[..], b"unreleased"]).unwrap();
    for peer in cluster.pids() {
        match rejection {
            _ if !cluster.reaches(pid, peer) => {}
            Some(rejection) => report(cluster, peer, TransportFault::Rejected(rejection)),
            None => cluster.inject(pid, peer, Bytes::from_static(packet)),
        }
    }
    cluster.kill(pid);
}

fn report(cluster: &mut Journals, pid: Pid, fault: TransportFault) {
    if let Some(process) = &mut cluster.server(pid).process {
        process.parts.engine.handle_transport_fault(fault);
        cluster.wake(pid);
    }
}
