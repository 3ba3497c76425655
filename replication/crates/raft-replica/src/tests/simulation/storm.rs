//! Faults that events of the consensus trigger, in quick succession.
//!
//! A fault at a random time rarely hits the moment between a vote and its write, or between a
//! leader's first two messages. A storm therefore provokes an event, waits for its packet, and then
//! strikes the sender or the receiver. This causes many short terms and divergent logs. The victim
//! also gets old packets again, of any term and any process.

use std::cell::RefMut;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::interceptor::{End, Interceptor, Kind, Loss, Recording, Trap};
use super::site::Site;
use super::{Journals, trace};

/// What happens to a victim, beside the loss of its packets.
#[derive(Clone, Copy, Debug)]
enum Strike {
    Nothing,
    Crash,
    PowerCut,
    Suspension,
    SlowDisk,
    /// The victim is asked to lead.
    Promotion,
}

const STRIKES: [Strike; 6] = [
    Strike::Nothing,
    Strike::Crash,
    Strike::PowerCut,
    Strike::Suspension,
    Strike::SlowDisk,
    Strike::Promotion,
];

/// Each seed uses only some triggers and strikes, since many defects need the same ones several
/// times.
pub(super) struct Storm {
    random: Rng,
    /// The share of the steps that belong to the storm.
    share: f64,
    triggers: Vec<Kind>,
    strikes: Vec<Strike>,
}

impl Storm {
    /// Begins a storm in every fourth run.
    pub(super) fn new(site: &Site, mut random: Rng) -> Self {
        let mut share = 0.0;
        if random.u8(..4) == 0 {
            share = 0.1 + 0.5 * random.f64();
            site.interceptor.replace(Some(Interceptor::new(random.fork())));
        }
        let mut triggers = vec![Kind::FirstHeartbeat];
        triggers.extend((0..random.u8(1..8)).filter_map(|_| random.choice(Kind::ALL)));
        let mut strikes = vec![Strike::Nothing];
        strikes.extend((0..random.u8(1..4)).filter_map(|_| random.choice(STRIKES)));
        Self { random, share, triggers, strikes }
    }

    /// Decides whether the next step belongs to the storm.
    pub(super) fn is_due(&mut self) -> bool {
        self.random.f64() < self.share
    }

    /// Sets a trap, and lets time pass. If the trap does not spring, it stays until the next step
    /// of the storm.
    pub(super) fn step(&mut self, site: &mut Site) {
        for pid in site.cluster.pids() {
            if self.random.bool() {
                site.cluster.supervise(pid);
            }
        }
        let trigger = *self.random.choice(&self.triggers).unwrap();
        let victim = if self.random.u8(..3) == 0 { End::Receiver } else { End::Sender };
        let trap = Trap { trigger, victim, loss: self.loss(&site.cluster) };
        trace(&site.cluster, format_args!("storm: sets {trap:?}"));
        interceptor(site).set_trap(trap);
        let limit = self.provoke(site, trigger);
        let shared = &site.interceptor;
        let victim = || shared.borrow().as_ref().and_then(Interceptor::victim);
        site.cluster.run_until(limit, |_| victim().is_some());
        if let Some(victim) = victim() {
            self.strike(site, victim);
            self.follow_up(site, victim);
        }
    }

    /// Ends all losses and replays.
    pub(super) fn end(site: &Site) {
        site.interceptor.replace(None);
    }

    fn loss(&mut self, cluster: &Journals) -> Loss {
        let random = &mut self.random;
        let kinds = match random.u8(..6) {
            0 => Vec::new(),
            1 => random.choice(Kind::ALL).into_iter().collect(),
            2 => Kind::ALL.into_iter().filter(|_| random.bool()).collect(),
            3 => vec![Kind::Entries, Kind::Noop, Kind::Membership],
            _ => Kind::ALL.to_vec(),
        };
        let ends: &[End] = match random.u8(..4) {
            0 => &[End::Sender],
            1 => &[End::Receiver],
            _ => &[End::Sender, End::Receiver],
        };
        let spared = if random.u8(..3) == 0 { random.choice(cluster.pids()) } else { None };
        let duration = cluster.settings.election_timeouts(4).mul_f64(random.f64());
        Loss { kinds, ends, spared, duration }
    }

    /// Does something that may lead to a kind of packet. Returns how long that is worth waiting
    /// for.
    fn provoke(&mut self, site: &mut Site, kind: Kind) -> Duration {
        match kind {
            Kind::PreVoteRequest | Kind::PreVote => self.depose_leader(site),
            Kind::VoteRequest
            | Kind::Vote
            | Kind::FirstHeartbeat
            | Kind::Probe
            | Kind::Noop
            | Kind::Rejection
            | Kind::Change => {
                if self.random.bool() {
                    self.depose_leader(site);
                } else if let Some(successor) = self.random.choice(site.cluster.pids()) {
                    promote(site, successor);
                }
            }
            _ => {
                if let Some(server) = self.random.choice(site.cluster.pids()) {
                    read_and_propose(site, server);
                }
                return site.cluster.settings.heartbeat_interval();
            }
        }
        site.cluster.settings.election_timeouts(2)
    }

    /// Lets the others elect a new leader, while the old one stores entries that they lack.
    fn depose_leader(&mut self, site: &mut Site) {
        let Some(leader) = site.cluster.leader() else { return };
        let duration = site.cluster.settings.election_timeouts(self.random.u32(2..5));
        let ends = &[End::Sender, End::Receiver];
        let loss = Loss { kinds: Kind::ALL.to_vec(), ends, spared: None, duration };
        interceptor(site).add_loss(leader, loss, site.cluster.now());
        read_and_propose(site, leader);
    }

    fn strike(&mut self, site: &mut Site, victim: Pid) {
        let cluster = &mut site.cluster;
        // A server's configuration can list a server that was never set up.
        if cluster.process(victim).is_none() {
            return;
        }
        if self.random.bool() {
            self.wait_briefly(cluster);
        }
        let strike = *self.random.choice(&self.strikes).unwrap();
        trace(cluster, format_args!("storm: {strike:?} {victim}"));
        let time = cluster.settings.election_timeouts(3).mul_f64(self.random.f64());
        match strike {
            Strike::Nothing => {}
            Strike::Crash => cluster.crash(victim),
            Strike::PowerCut => cluster.cut_power(victim),
            Strike::Suspension => cluster.suspend(victim, time),
            Strike::SlowDisk => cluster.server(victim).disk_delay = time / self.random.u32(1..16),
            Strike::Promotion => promote(site, victim),
        }
        if self.random.u8(..4) != 0 {
            site.cluster.supervise(victim);
        }
    }

    /// Lets clients and old packets reach the victim, and the leaders. Some of these are deposed
    /// without knowing it.
    fn follow_up(&mut self, site: &mut Site, victim: Pid) {
        let leaders = site.cluster.rafts().filter(|(_, raft)| raft.is_leader());
        let mut servers: Vec<Pid> = leaders.map(|(pid, _)| pid).collect();
        servers.push(victim);
        for &server in &servers {
            if self.random.bool() {
                read_and_propose(site, server);
            }
        }
        for _ in 0..2 {
            if self.random.bool() {
                self.replay(site, victim);
            }
            self.wait_briefly(&mut site.cluster);
        }
        if self.random.u8(..4) == 0 {
            self.replay_at_next_role(site, victim);
        }
    }

    /// Waits until a server begins to campaign or to lead. Old responses then look like those that
    /// it waits for.
    fn replay_at_next_role(&mut self, site: &mut Site, server: Pid) {
        let role = |cluster: &Journals| {
            cluster.raft(server).map(|raft| (raft.is_candidate(), raft.is_leader()))
        };
        let before = role(&site.cluster);
        let limit = site.cluster.settings.election_timeouts(2);
        if site.cluster.run_until(limit, |cluster| role(cluster) != before) {
            self.replay(site, server);
        }
    }

    /// Delivers old packets to a server, in any order.
    fn replay(&mut self, site: &mut Site, to: Pid) {
        let share = self.random.f64();
        let is_chosen = |_: &&Recording| self.random.f64() < share;
        let mut recordings: Vec<Recording> =
            interceptor(site).recordings(to).filter(is_chosen).cloned().collect();
        self.random.shuffle(&mut recordings);
        for Recording { key, mut packet } in recordings {
            trace(&site.cluster, format_args!("storm: replays {packet:?}"));
            // The copy takes the direct link, even if the original did not.
            packet.relays.clear();
            site.cluster.inject_with_key(packet.from.pid, key, to, packet.encode());
        }
    }

    /// Lets so little time pass that messages and writes are still under way.
    fn wait_briefly(&mut self, cluster: &mut Journals) {
        cluster.run(cluster.network.delay * self.random.u32(..32) / 8);
    }
}

fn interceptor(site: &Site) -> RefMut<'_, Interceptor> {
    RefMut::map(site.interceptor.borrow_mut(), |it| it.as_mut().expect("the storm has begun"))
}

fn promote(site: &mut Site, successor: Pid) {
    if let Some(leader) = site.cluster.leader() {
        site.transfer_leadership(leader, successor);
    }
}

fn read_and_propose(site: &mut Site, server: Pid) {
    if site.cluster.process(server).is_some() {
        site.read(server);
        site.append(server, 0);
    }
}
