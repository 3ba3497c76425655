//! Deposes leaders that hold uncommitted entries, and strikes each one at the moment when it loses
//! them.
//!
//! The random faults depose leaders too. But those hold few uncommitted entries, and a random power
//! cut rarely hits the moment when the entries are overwritten.

use super::*;
use crate::id::LogId;

/// Cuts the leader off, lets it append a tail, and lets the others go on. Returns the server that
/// was the leader.
pub(super) fn depose(site: &mut Site, random: &mut Rng) -> Option<Pid> {
    let leader = site.cluster.leader()?;
    trace(&site.cluster, format_args!("operator: cuts {leader} off"));
    isolate(&mut site.cluster, leader, random);
    append_entries(site, leader, random);

    let has_successor = |cluster: &Journals| cluster.leader().is_some_and(|new| new != leader);
    site.cluster.run_until(site.cluster.settings.election_timeouts(4), has_successor);
    // Otherwise the caller may depose the successor before it replicates its first entry.
    if let Some(successor) = site.cluster.leader().filter(|_| random.u8(..4) != 0) {
        append_entries(site, successor, random);
        if random.bool() {
            site.cluster.request_snapshot(successor);
        }
        site.cluster.run(site.cluster.settings.heartbeat_interval());
    }
    Some(leader)
}

/// Lets time pass until the leader appends a membership, so that its tail will begin with that.
pub(super) fn await_membership(cluster: &mut Journals, random: &mut Rng) {
    let version = |cluster: &Journals| {
        let leader = cluster.raft(cluster.leader()?)?;
        Some(leader.log().membership().version)
    };
    for _ in 0..random.u8(1..5) {
        let before = version(cluster);
        cluster.run_until(cluster.settings.election_timeouts(2), |it| version(it) != before);
    }
}

/// Repairs the network, and cuts the power of a deposed leader as soon as its log changes.
pub(super) fn reconnect(site: &mut Site, deposed: Pid, random: &mut Rng) {
    let cluster = &mut site.cluster;
    let last = |cluster: &Journals| -> Option<LogId> { Some(cluster.raft(deposed)?.log().last()) };
    let before = last(cluster);
    cluster.repair();
    cluster.run_until(cluster.settings.election_timeouts(4), |cluster| last(cluster) != before);
    if random.bool() {
        cluster.run(cluster.network.delay * random.u32(..16));
    }
    cluster.cut_power(deposed);
}

/// Connects all servers but one. Sometimes the others restart, and so lose the packets that are
/// under way.
fn isolate(cluster: &mut Journals, victim: Pid, random: &mut Rng) {
    let others: Vec<Pid> = cluster.pids().into_iter().filter(|pid| *pid != victim).collect();
    let do_restart = random.bool();
    cluster.repair();
    for &other in &others {
        cluster.cut(victim, other);
        cluster.cut(other, victim);
        if do_restart {
            cluster.kill(other);
        }
    }
    cluster.run(2 * cluster.network.delay);
    for other in others {
        cluster.supervise(other);
    }
}

/// Proposes up to 16 commands, mostly each in an entry of its own.
fn append_entries(site: &mut Site, server: Pid, random: &mut Rng) {
    for _ in 0..random.u8(..=16) >> random.u8(..3) {
        if site.cluster.process(server).is_none() {
            return;
        }
        site.append(server, 0);
        site.cluster.run(2 * site.cluster.servers[&server].turn_delay);
    }
}
