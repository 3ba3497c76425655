//! The end of a run: after the last fault, the cluster must reach its target, and each member must
//! answer.

use super::health::{Verdict, require};
use super::promises::Deadline;
use super::test_requests::TestRequests;
use super::*;
use crate::consensus::Log;
use crate::membership::{Address, Servers};

/// After how many election timeouts the operator looks for servers that cannot recover by
/// themselves.
const VISIT: u32 = 6;

/// Waits until the cluster works, and passes a further check.
pub(super) fn await_recovery(site: &mut Site, check: fn(&mut Site) -> Verdict) {
    let settings = site.cluster.settings.clone();
    let mut deadline = Deadline::new(site);
    let mut next_visit = site.cluster.now() + settings.election_timeouts(VISIT);
    let mut requests = TestRequests::default();
    loop {
        site.cluster.run(settings.heartbeat_interval());
        for pid in site.cluster.pids() {
            site.cluster.supervise(pid);
        }
        if site.cluster.now() >= next_visit && site.membership().is_some() {
            next_visit = site.cluster.now() + settings.election_timeouts(VISIT);
            correct_files(site);
            wipe_excluded(site);
            restart_marked(site);
            space::relieve_exhausted_followers(&mut site.cluster);
        }
        let Err(complaint) = check_service(site, &mut requests).and_then(|()| check(site)) else {
            return;
        };
        let cluster = &site.cluster;
        assert!(
            !deadline.has_passed(site),
            "the cluster does not recover: {complaint}\n{cluster:#?}"
        );
    }
}

fn check_service(site: &mut Site, requests: &mut TestRequests) -> Verdict {
    let membership = site.membership().ok_or("there is no cluster")?;
    let mut have_all_answered = true;
    for &pid in membership.target.keys() {
        have_all_answered &= requests.has_answered(site, pid);
    }
    require(have_all_answered, "a listed server does not answer")?;
    let is_settled = membership.has_reached_target() && membership.leaving.is_empty();
    require(is_settled && membership.former_keys.is_empty(), "a change does not end")?;
    require(use_listed_keys(site, &membership.target), "a server uses an unlisted key")
}

/// A server with another key can get answers through a relay, but only until that relay catches up.
fn use_listed_keys(site: &Site, servers: &Servers) -> bool {
    let mut with_keys = servers.iter().filter(|(_, listed)| !listed.keys.is_empty());
    with_keys.all(|(pid, listed)| site.address(*pid).keys.is_subset(&listed.keys))
}

/// Restarts a server with the current file, but only if it lacks a url or a key.
pub(super) fn correct_files(site: &mut Site) {
    let latest = site.cluster.rafts().map(|(_, raft)| raft.log()).max_by_key(|log| log.last());
    let Some(latest) = latest.map(Log::membership) else { return };
    let file = site
        .with_real_urls(latest.addresses().map(|(pid, address)| (pid, address.clone())).collect());
    let file = site.with_first_keys(file);
    for (&pid, address) in &file {
        if !site.address(pid).keys.is_subset(&address.keys) {
            site.set_address(pid, address.clone());
        }
    }
    let outdated: Vec<Pid> =
        file.keys().copied().filter(|pid| !knows_all(site, *pid, &file)).collect();
    for pid in outdated {
        site.restart_with(pid, &file);
    }
}

fn knows_all(site: &Site, pid: Pid, file: &Servers) -> bool {
    let Some(process) = site.cluster.process(pid) else { return false };
    let in_log = process.parts.engine.raft().log().membership();
    file.keys().filter(|peer| **peer != pid).all(|&peer| {
        let Address { url, keys, .. } = site.address(peer);
        let known = || process.file.get(&peer).into_iter().chain(in_log.address(peer));
        // The keys of the file count only until the server first catches up.
        let has_key = process.accepts(peer, keys.first())
            || !process.peers.contains_key(&peer)
                && in_log.address(peer).is_some_and(|known| known.keys.is_superset(&keys));
        known().any(|known| known.url == url) && (keys.is_empty() || has_key)
    })
}

/// A single voter that diverges marks its correct learners.
fn restart_marked(site: &mut Site) {
    for pid in site.cluster.pids() {
        let Some(process) = site.cluster.process(pid) else { continue };
        let session = process.parts.engine.session();
        if site.checks.borrow().model.session(session).is_some_and(|it| it.mark.is_some()) {
            site.cluster.kill(pid);
        }
    }
}

/// Wipes members that forgot a later term than the leader's. The simulation drops their messages
/// for good.
fn wipe_excluded(site: &mut Site) {
    let Some(leader) = site.cluster.leader().and_then(|pid| site.cluster.raft(pid)) else { return };
    let is_excluded = |id| site.checks.borrow().members.forgotten_term(id) > leader.term();
    let excluded =
        site.cluster.rafts().find(|(_, raft)| is_excluded(raft.id())).map(|(pid, _)| pid);
    if let Some(pid) = excluded {
        site.wipe(pid);
    }
}
