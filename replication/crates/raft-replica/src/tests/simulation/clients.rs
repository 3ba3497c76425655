//! The clients of a cluster. Each seed picks a different mix of their operations.

use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::retries::Retries;
use super::site::Site;
use super::{feeds, inquiries};
use crate::consensus::Raft;
use crate::engine::Question;
use crate::tests::journal::Command;

/// The maximum size of a command, excluding its id.
pub(super) const MAX_PADDING: usize = 512;

/// How many commands a client submits at once, if it has a backlog.
const BACKLOG: usize = 1_100;

pub(super) struct Clients {
    random: Rng,
    max_padding: usize,
    habits: Vec<Habit>,
    /// A client is yet to submit a whole backlog at once.
    has_backlog: bool,
}

/// What clients do beside plain commands and reads.
#[derive(Clone, Copy)]
enum Habit {
    RequestIds,
    Alarms,
    /// The state grows and shrinks.
    Ballast,
    /// A load balancer or a monitor asks about the health.
    Inquiries,
}

impl Clients {
    pub(super) fn new(mut random: Rng) -> Self {
        let chances = [
            (Habit::RequestIds, 0.75),
            (Habit::Alarms, 0.33),
            (Habit::Ballast, 0.25),
            (Habit::Inquiries, 0.25),
        ];
        let chosen = chances.into_iter().filter(|(_, chance)| random.f64() < *chance);
        let habits = chosen.map(|(habit, _)| habit).collect();
        let has_backlog = random.u8(..32) == 0;
        Self { max_padding: MAX_PADDING >> random.u8(..10), habits, has_backlog, random }
    }

    /// Begins some operations, without waiting for them.
    pub(super) fn step(&mut self, site: &mut Site, retries: &mut Retries) {
        let random = &mut self.random;
        let running: Vec<Pid> = site.cluster.running().collect();
        let Some(&server) = random.choice(&running) else { return };
        if self.has_backlog && random.u8(..16) == 0 {
            self.has_backlog = false;
            for _ in 0..BACKLOG {
                let ticket = site.submit(server, Command::Nop);
                site.backlog.push(ticket);
            }
        }
        let most = if random.u8(..32) == 0 { 30 } else { 3 };
        for _ in 0..random.u8(..=most) {
            if random.u8(..4) == 0 {
                site.read(server);
            } else {
                site.append(server, random.usize(..=self.max_padding));
            }
        }
        for habit in &self.habits {
            let server = *random.choice(&running).unwrap();
            match habit {
                Habit::RequestIds => {
                    for _ in 0..random.u8(..3) {
                        retries.begin(site, *random.choice(&running).unwrap(), random);
                    }
                    feeds::read(site, random);
                }
                _ if random.u8(..4) != 0 => {}
                Habit::Alarms => {
                    let delay = Duration::from_nanos(random.u64(..1 << 30) >> random.u8(..32));
                    site.submit(server, Command::SetAlarm(delay));
                }
                Habit::Ballast if random.u8(..4) == 0 => {
                    site.submit(server, Command::DropBallast);
                }
                Habit::Ballast => {
                    site.submit(server, Command::AddBallast(vec![0; MAX_PADDING].into()));
                }
                Habit::Inquiries => {
                    let question = if random.bool() { Question::Ready } else { Question::Status };
                    inquiries::begin(site, server, question);
                }
            }
        }
        if random.u8(..4) == 0 {
            self.append_at_isolated_leaders(site);
        }
    }

    /// Lets leaders without a quorum append batches, so that later entries and snapshots end within
    /// these.
    fn append_at_isolated_leaders(&mut self, site: &mut Site) {
        let cluster = &site.cluster;
        let is_isolated = |pid: Pid, raft: &Raft| {
            let membership = raft.log().membership();
            let reaches = |id| id == raft.id() || cluster.reaches(pid, membership.members[&id].pid);
            !membership.has_quorum(reaches)
        };
        let isolated =
            cluster.rafts().filter(|(pid, raft)| raft.is_leader() && is_isolated(*pid, raft));
        for pid in isolated.map(|(pid, _)| pid).collect::<Vec<_>>() {
            for _ in 0..self.random.u8(2..16) {
                site.append(pid, 0);
            }
        }
    }
}

/// Keeps proposing large commands until one is refused, and then proposes a deletion.
pub(super) fn flood(site: &mut Site, random: &mut Rng) {
    // A full log causes refusals after ten election timeouts.
    let end = site.cluster.now() + site.cluster.settings.election_timeouts(14);
    while site.cluster.now() < end {
        let Some(server) = random.choice(site.cluster.running().collect::<Vec<_>>()) else {
            return;
        };
        if site.cluster.status(server).unwrap().pending < 4 {
            site.submit(server, Command::AddBallast(vec![0; MAX_PADDING].into()));
        }
        let ticket = site.append(server, MAX_PADDING);
        if site.cluster.refusal(ticket).is_some() {
            site.submit(server, Command::DropBallast);
            return;
        }
        site.cluster.run(site.cluster.settings.heartbeat_interval() * 2);
    }
}
