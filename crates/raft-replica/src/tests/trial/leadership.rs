//! Checks that an unfit server does not keep leading beside a fit one, and that a fit one does not hand over needlessly.
//!
//! The first check judges the servers by their public status, and not by the fitness that they tell each other.

use std::collections::BTreeMap;

use super::health::is_unfit;
use super::*;
use crate::consensus::{Body, Message};
use crate::engine::packet::{Content, Fitness, Packet};
use crate::id::SessionId;

/// For how many election timeouts an unfit server may lead. That is enough for a failed attempt with each other voter.
const LIMIT: u32 = 60;

/// For how many election timeouts a follower must not announce its priority after a start.
const PROBATION: u32 = 20;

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
struct Career {
    started: Duration,
    has_led: bool,
    has_led_while_unfit: bool,
}

impl Handovers {
    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid, packets: &[(Pid, Packet)]) {
        self.check_reasons(cluster, pid, packets);
        self.take_sample(cluster);
    }

    fn check_reasons(&mut self, cluster: &Journals, pid: Pid, packets: &[(Pid, Packet)]) {
        let engine = &cluster.process(pid).unwrap().parts.engine;
        let raft = engine.raft();
        let new = Career { started: cluster.now(), has_led: false, has_led_while_unfit: false };
        let career = self.careers.entry(engine.session()).or_insert(new);
        career.has_led |= raft.is_leader();
        // The checks see a process only from its first turn on.
        let is_new =
            cluster.now() < career.started + cluster.settings.election_timeouts(PROBATION - 1);
        for (_, packet) in packets.iter().filter(|(_, packet)| packet.from.pid == pid) {
            match packet.fitness {
                Fitness::Fit { priority: 0 } => {}
                Fitness::Fit { .. } => {
                    assert!(career.has_led || !is_new, "{pid} skips its probation");
                }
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
    let status = cluster.status(leader).unwrap();
    if !is_unfit(&status) {
        return false;
    }
    let membership = cluster.raft(leader).unwrap().log().membership();
    cluster.rafts().any(|(pid, raft)| {
        let is_connected = cluster.reaches(leader, pid) && cluster.reaches(pid, leader);
        let is_current = raft.durable().0 >= status.committed && raft.term().0 == status.term;
        let own = cluster.status(pid).unwrap();
        let is_fit = own.problem().is_none() && !is_unfit(&own);
        membership.is_voter(raft.id()) && is_connected && is_current && is_fit
    })
}
