//! What the servers must achieve while the faults last.
//!
//! Each promise has a premise, such as a connected quorum of sound voters. The simulation lets time
//! pass without any new fault or repair, until the promise is kept or its premise ends.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::faults::Faults;
use super::leadership;
use super::site::Site;
use super::test_requests::TestRequests;
use crate::consensus::Raft;
use crate::testing::server::{APPLY_DELAY, DISK_DELAY};
use crate::tests::journal::Command;

/// How many election timeouts a promise may take. A hanging read of a snapshot takes 120 of them to
/// notice.
pub(super) const LIMIT: u32 = 200;

/// Some servers, with the start numbers of their processes.
type Processes = BTreeMap<Pid, u64>;

/// A time limit of [`LIMIT`] election timeouts. It starts over whenever a command in
/// [`Site::backlog`] is answered.
///
/// A test request must wait behind those commands, and the smallest window lets only one of them
/// through in each round trip.
pub(super) struct Deadline {
    end: Duration,
    answered: usize,
}

impl Deadline {
    pub(super) fn new(Site { cluster, backlog, .. }: &Site) -> Self {
        let end = cluster.now() + cluster.settings.election_timeouts(LIMIT);
        let answered = backlog.iter().filter_map(|ticket| cluster.outcome(*ticket)).count();
        Self { end, answered }
    }

    pub(super) fn has_passed(&mut self, site: &Site) -> bool {
        let renewed = Self::new(site);
        if renewed.answered > self.answered {
            *self = renewed;
        }
        site.cluster.now() >= self.end
    }
}

pub(super) fn check(site: &mut Site, faults: &Faults, random: &mut Rng) {
    expect_service(site, faults);
    for pid in site.cluster.pids() {
        expect_patience(site, pid);
        if faults.hangs(pid) {
            expect_problem(site, pid);
        }
    }
    if site.cluster.leader().is_some_and(|leader| faults.hangs(leader)) || random.u8(..8) == 0 {
        expect_alarm(site, faults, random);
    }
    if random.bool() {
        leadership::elect_unfit_servers(site);
    }
}

/// A connected quorum of sound voters answers commands and reads, whatever the other servers do.
fn expect_service(site: &mut Site, faults: &Faults) {
    let Some(quorum) = sound_quorum(site, faults) else { return };
    let mut requests = TestRequests::default();
    let premise = |site: &Site| sound_quorum(site, faults).as_ref() == Some(&quorum);
    expect(site, "a sound quorum must serve", premise, |site| {
        let answered = quorum.keys().filter(|pid| requests.has_answered(site, **pid)).count();
        // A faulty leader may be unable to send its snapshot to a follower that is behind.
        let has_faulty_leader = site.cluster.leader().is_some_and(|it| !quorum.contains_key(&it));
        answered == quorum.len() || has_faulty_leader && answered > 0
    });
}

/// Clients take `NoSpace` as final, so a server that hears no other one must let its commands wait.
fn expect_patience(site: &mut Site, pid: Pid) {
    let is_cut_off = |site: &Site| {
        let cluster = &site.cluster;
        let Some(raft) = cluster.raft(pid) else { return false };
        let hears_none = cluster.pids().into_iter().all(|other| !cluster.reaches(other, pid));
        let is_marked = site.checks.borrow().model.is_marked(raft.id());
        hears_none && !is_marked && !raft.log().membership().has_quorum(|id| id == raft.id())
    };
    expect(site, "a server that is cut off must refuse nothing", is_cut_off, |site| {
        let ticket = site.append(pid, 0);
        site.cluster.refusal(ticket).is_none()
    });
}

/// A server whose disk or state machine hangs says so, once there is work for them.
fn expect_problem(site: &mut Site, pid: Pid) {
    let has_work = |site: &Site| {
        let Some(process) = site.cluster.process(pid) else { return false };
        let raft = process.parts.engine.raft();
        raft.durable() < raft.log().last().index || process.applied < raft.commit()
    };
    let reports = |site: &mut Site| site.cluster.problem(pid).is_some();
    expect(site, "a server that hangs must report a problem", has_work, reports);
}

/// An alarm rings although no command follows it, even if the state machine of the leader hangs.
fn expect_alarm(site: &mut Site, faults: &Faults, random: &mut Rng) {
    let Some(quorum) = sound_quorum(site, faults) else { return };
    let server = *random.choice(quorum.keys()).unwrap();
    // The acknowledgement of the response would ring an earlier alarm.
    let delay = site.cluster.settings.election_timeouts(4);
    let ticket = site.submit(server, Command::SetAlarm(delay));
    site.cluster.run(delay);
    let premise = |site: &Site| {
        let is_set = site.cluster.outcome(ticket).is_some();
        is_set && sound_quorum(site, faults).as_ref() == Some(&quorum)
    };
    expect(site, "an alarm must ring", premise, |site| site.checks.borrow().model.alarm.is_none());
}

/// A quorum of correct voters with the same program marks a server that responds differently.
pub(super) fn expect_mark(site: &mut Site, faults: &Faults, faulty: Pid) {
    let Some(quorum) = sound_quorum(site, faults) else { return };
    let premise = |site: &Site| {
        let cluster = &site.cluster;
        let is_sound = |pid: Pid| quorum.contains_key(&pid);
        if sound_quorum(site, faults).as_ref() != Some(&quorum) || !is_sound(faulty) {
            return false;
        }
        let checks = site.checks.borrow();
        let is_old = |pid: Pid| cluster.servers[&pid].program.is_some();
        let is_witness = |pid: Pid| {
            let session = cluster.process(pid).unwrap().parts.engine.session();
            !checks.divergence.is_faulty(session) && is_old(pid) == is_old(faulty)
        };
        let witnesses: Vec<Pid> = quorum.keys().copied().filter(|pid| is_witness(*pid)).collect();
        cluster.leader().is_none_or(is_sound) && has_quorum(site, &witnesses)
    };
    // After a start or a snapshot, only the next window of checksums is comparable. That needs
    // further commands.
    let mut rounds = 0..;
    // A marked server is not sound, so the premise ends with the mark.
    expect(site, "a server that diverges must be marked", premise, |site| {
        if rounds.next().unwrap() % 30 == 0 {
            site.append(faulty, 0);
        }
        false
    });
    // Once the server knows of its mark, it must refuse each kind of operation.
    site.cluster.run(site.cluster.settings.heartbeat_interval());
    if site.cluster.process(faulty).is_some() {
        site.read(faulty);
        site.append(faulty, 0);
        site.submit(faulty, Command::DropBallast);
    }
}

pub(super) fn expect(
    site: &mut Site,
    promise: &str,
    premise: impl Fn(&Site) -> bool,
    mut is_kept: impl FnMut(&mut Site) -> bool,
) {
    let mut deadline = Deadline::new(site);
    while premise(site) && !is_kept(site) {
        assert!(!deadline.has_passed(site), "{promise}: {:#?}", site.cluster);
        site.cluster.run(site.cluster.settings.heartbeat_interval());
    }
}

/// Returns sound members that are connected with each other and include a quorum, if there are any.
fn sound_quorum(site: &Site, faults: &Faults) -> Option<Processes> {
    let cluster = &site.cluster;
    if cluster.network.unreliability > 0.0 || site.membership()?.awaits_voters {
        return None;
    }
    let sound = cluster.rafts().filter(|(pid, raft)| is_sound(site, faults, *pid, raft));
    let mut rest: Vec<Pid> = sound.map(|(pid, _)| pid).collect();
    while let Some(first) = rest.pop() {
        let mut group = vec![first];
        let is_linked = |one, other| cluster.reaches(one, other) && cluster.reaches(other, one);
        while let Some(next) = rest.iter().position(|a| group.iter().any(|b| is_linked(*a, *b))) {
            group.push(rest.swap_remove(next));
        }
        if has_quorum(site, &group) {
            return Some(
                group.into_iter().map(|pid| (pid, cluster.servers[&pid].starts)).collect(),
            );
        }
    }
    None
}

fn is_sound(site: &Site, faults: &Faults, pid: Pid, raft: &Raft) -> bool {
    let server = &site.cluster.servers[&pid];
    let checks = site.checks.borrow();
    checks.model.membership.members.contains_key(&raft.id())
        && !checks.model.is_marked(raft.id())
        && !checks.members.is_lost(raft.id())
        && !faults.impairs(pid)
        && !uses_revoked_key(site, pid)
        && server.disk_delay == DISK_DELAY
        && server.apply_delay == APPLY_DELAY
}

/// Returns whether any log revokes the key of a server. A relay that is behind may still accept
/// that key, but the others drop the packets that it forwards.
fn uses_revoked_key(site: &Site, pid: Pid) -> bool {
    let Some(key) = &site.cluster.process(pid).unwrap().key else { return false };
    site.cluster.rafts().any(|(_, raft)| raft.log().membership().revoked.contains(key))
}

/// Returns whether running servers are a quorum, whichever of the steps that are under way get
/// committed.
fn has_quorum(site: &Site, servers: &[Pid]) -> bool {
    let ids: Vec<_> = servers.iter().map(|pid| site.cluster.raft(*pid).unwrap().id()).collect();
    let checks = site.checks.borrow();
    let mut memberships = checks.safety.possible_memberships();
    memberships.all(|membership| membership.has_quorum(|id| ids.contains(&id)))
}
