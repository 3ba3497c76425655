//! Checks that an unfit server does not keep leading beside a fit one, and that a fit one does not
//! hand over needlessly.
//!
//! The first check judges the servers by their public status, and not by the fitness that they tell
//! each other.

use std::collections::BTreeMap;

use super::health::{is_blocked, is_unfit};
use super::*;
use crate::consensus::{Body, Message};
use crate::engine::packet::{Content, Fitness, Packet};
use crate::id::SessionId;

/// For how many election timeouts an unfit server may lead. That is enough for a failed attempt
/// with each other voter.
const LIMIT: u32 = 60;

/// For how many election timeouts a follower must not announce its priority after a start.
const PROBATION: u32 = 20;

/// For how many election timeouts a blocked leader waits before its first attempt. Each attempt
/// doubles that.
const FIRST_PAUSE: u32 = 10;

#[derive(Default)]
pub(super) struct Handovers {
    next_sample: Duration,
    /// How many samples in a row found an unfit leader beside a fit voter.
    overdue_samples: u32,
    /// The operator requested a transfer or set a priority.
    pub are_requested: bool,
    careers: BTreeMap<SessionId, Career>,
}

/// The history of one process.
#[derive(Default)]
struct Career {
    started: Duration,
    has_led: bool,
    has_led_while_unfit: bool,
    is_transferring: bool,
    /// It announced its shutdown, which makes it unhealthy for the others, but is no reason for a
    /// handover.
    is_draining: bool,
    attempts: u32,
    /// How many samples in a row found it leading while blocked, beside a fit voter.
    blocked_samples: u32,
}

impl Handovers {
    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid, packets: &[(Pid, Packet)]) {
        self.check_reasons(cluster, pid, packets);
        self.take_sample(cluster);
    }

    pub(super) fn handle_drain(&mut self, cluster: &Journals, pid: Pid) {
        let Some(process) = cluster.process(pid) else { return };
        let new = Career { started: cluster.now(), ..Career::default() };
        self.careers.entry(process.parts.engine.session()).or_insert(new).is_draining = true;
    }

    fn check_reasons(&mut self, cluster: &Journals, pid: Pid, packets: &[(Pid, Packet)]) {
        let engine = &cluster.process(pid).unwrap().parts.engine;
        let raft = engine.raft();
        let new = Career { started: cluster.now(), ..Career::default() };
        let career = self.careers.entry(engine.session()).or_insert(new);
        career.has_led |= raft.is_leader();
        let is_transferring = raft.is_leader() && !raft.accepts_proposals();
        career.attempts += u32::from(is_transferring && !career.is_transferring);
        career.is_transferring = is_transferring;
        if !raft.is_leader() {
            career.blocked_samples = 0;
        }
        // The checks see a process only from its first turn on.
        let probation = cluster.settings.election_timeouts(PROBATION - 1);
        let is_new = cluster.now() + cluster.servers[&pid].clock_gain < career.started + probation;
        for (_, packet) in packets.iter().filter(|(_, packet)| packet.from.pid == pid) {
            match packet.fitness {
                Fitness::Fit { priority: 0 } => {}
                Fitness::Fit { .. } => {
                    assert!(career.has_led || !is_new, "{pid} skips its probation");
                }
                Fitness::Unhealthy { .. } if career.is_draining && engine.is_fit() => {}
                _ => career.has_led_while_unfit |= raft.is_leader(),
            }
            // The consensus names a successor by itself when a leader steps down or loses its vote.
            let keeps_leading = || raft.is_leader() && raft.log().membership().is_voter(raft.id());
            if let Content::Raft(Message { body: Body::TimeoutNow, .. }) = packet.content {
                let has_reason = self.are_requested || career.has_led_while_unfit;
                assert!(has_reason || !keeps_leading(), "server {pid} hands over without a reason");
            }
        }
    }

    /// Takes a sample once per election timeout.
    fn take_sample(&mut self, cluster: &Journals) {
        if cluster.now() < self.next_sample {
            return;
        }
        self.next_sample = cluster.now() + cluster.settings.election_timeouts(1);
        // An election does not reset the count, or two unfit servers could take turns.
        let Some(leader) = cluster.leader() else { return };
        if should_hand_over(cluster, leader) {
            self.overdue_samples += 1;
        } else {
            self.overdue_samples = 0;
        }
        assert!(self.overdue_samples < LIMIT, "server {leader} keeps leading: {cluster:#?}");

        let session = cluster.process(leader).unwrap().parts.engine.session();
        let Some(career) = self.careers.get_mut(&session) else { return };
        if is_blocked(&cluster.status(leader).unwrap()) && has_fit_voter(cluster, leader) {
            career.blocked_samples += 1;
        } else {
            career.blocked_samples = 0;
        }
        // The earlier pauses add up to less than the current one.
        let limit = LIMIT + 2 * (FIRST_PAUSE << career.attempts.min(16));
        assert!(
            career.blocked_samples < limit,
            "server {leader} leads while blocked: {cluster:#?}"
        );
    }
}

/// Makes each unfit server the leader once, and gives it the time to hand over.
pub(super) fn elect_unfit_servers(site: &mut Site) {
    for pid in site.cluster.pids() {
        if !site.cluster.status(pid).is_some_and(|status| is_unfit(&status)) {
            continue;
        }
        site.transfer_leadership(pid, pid);
        let cluster = &mut site.cluster;
        cluster.run_until(cluster.settings.election_timeouts(2), |it| it.leader() == Some(pid));
        // `Handovers` fails before this loop ends.
        for _ in 0..2 * LIMIT {
            if !cluster.leader().is_some_and(|leader| should_hand_over(cluster, leader)) {
                break;
            }
            cluster.run(cluster.settings.election_timeouts(1));
        }
    }
}

fn should_hand_over(cluster: &Journals, leader: Pid) -> bool {
    is_unfit(&cluster.status(leader).unwrap()) && has_fit_voter(cluster, leader)
}

pub(super) fn has_fit_voter(cluster: &Journals, leader: Pid) -> bool {
    let status = cluster.status(leader).unwrap();
    let membership = cluster.raft(leader).unwrap().log().membership();
    cluster.rafts().any(|(pid, raft)| {
        let is_connected = cluster.reaches(leader, pid) && cluster.reaches(pid, leader);
        let is_current =
            raft.durable().position() >= status.committed && raft.term().0 == status.term;
        let own = cluster.status(pid).unwrap();
        let is_fit = own.problem().is_none() && !is_unfit(&own);
        membership.is_voter(raft.id()) && is_connected && is_current && is_fit
    })
}
