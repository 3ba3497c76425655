//! Bootstraps that go wrong at first. They come before the checks, which assume a single cluster.

use super::*;
use crate::membership::Address;

pub(super) fn disturb(cluster: &mut Journals, random: &mut Rng) {
    if cluster.servers.len() == 1 {
        return;
    }
    match random.u8(..16) {
        0 => abandon(cluster, random),
        1 => misconfigure(cluster, random),
        _ => {}
    }
}

/// Wipes the first leader while it stores the only copy of the first entry. The others already know
/// of its cluster.
fn abandon(cluster: &mut Journals, random: &mut Rng) {
    let first = listed_voters(&cluster.servers[&Pid::new(1)].file).next().unwrap();
    cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
    // After a restart, the leader needs the votes of the others.
    for _ in 0..random.u8(1..=2) {
        cluster.supervise(first);
        cluster.run(Duration::from_millis(random.u64(..3_000)));
        cluster.kill(first);
    }
    cluster.wipe(first);
    cluster.start(first);
}

/// No cluster may form while one server is missing, is join-only or lists different servers.
fn misconfigure(cluster: &mut Journals, random: &mut Rng) {
    let pid = random.choice(cluster.pids()).unwrap();
    cluster.kill(pid);
    let server = cluster.server(pid);
    let file = server.file.clone();
    server.is_join_only = random.bool();
    if !server.is_join_only {
        server.file.insert(Pid::new(9), Address { url: "9".to_owned(), ..Address::default() });
    }
    if random.u8(..4) != 0 {
        cluster.start(pid);
    }
    cluster.run(cluster.settings.election_timeouts(3));
    let is_empty = cluster.rafts().all(|(_, raft)| raft.log().last().index == Index::ZERO);
    assert!(is_empty, "a cluster has formed without the consent of server {pid}");

    cluster.server(pid).is_join_only = false;
    cluster.server(pid).file = file;
    // The checks must see each challenge, so the earlier ones must not count.
    for pid in cluster.pids() {
        cluster.kill(pid);
        cluster.start(pid);
    }
}
