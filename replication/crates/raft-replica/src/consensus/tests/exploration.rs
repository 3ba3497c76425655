//! Random schedules. After each step, the audit checks the whole cluster.

use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::cluster::{Cluster, Envelope, id};
use crate::consensus::Raft;
use crate::id::MemberId;
use crate::membership::{Member, Membership, Suffrage};
use crate::timestamp::Timestamp;

/// A fault that can occur between messages, writes, commands and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Timeout,
    /// One or two servers campaign, as if the leader had asked for it.
    Campaign,
    Repeat,
    /// A server receives duplicates of messages from any earlier time.
    Replay,
    Lose,
    Crash,
    Start,
    Snapshot,
    Transfer,
    Change,
    Cut,
    Disconnect,
}

const FAULTS: [Fault; 12] = [
    Fault::Timeout,
    Fault::Campaign,
    Fault::Repeat,
    Fault::Replay,
    Fault::Lose,
    Fault::Crash,
    Fault::Start,
    Fault::Snapshot,
    Fault::Transfer,
    Fault::Change,
    Fault::Cut,
    Fault::Disconnect,
];

struct Exploration {
    cluster: Cluster,
    random: Rng,
    servers: u64,
    /// Each seed enables only some of the faults, so that the others get further.
    faults: Vec<Fault>,
    /// One step of this many is a fault.
    calm: u64,
    /// How often messages overtake others.
    disorder: u64,
    /// How often writes are slower than messages.
    slowness: u64,
    delivered: Vec<Envelope>,
}

/// Runs one random schedule. Afterwards all faults end, and the cluster must work again.
fn explore(seed: u64) {
    println!("seed {seed}");
    let mut random = Rng::with_seed(seed);
    let size = random.u64(1..=5).max(random.u64(1..=3));
    let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| random.bool()).collect();
    faults.extend([Fault::Timeout, Fault::Start]);
    let servers = if faults.contains(&Fault::Change) { size + 2 } else { size };
    let mut exploration = Exploration {
        cluster: Cluster::with_seed(size, servers, seed),
        servers,
        faults,
        calm: random.u64(5..=40),
        disorder: random.u64(0..=10),
        slowness: random.u64(0..=9),
        delivered: Vec::new(),
        random,
    };
    exploration.cluster.keeps_history = seed.is_multiple_of(2);
    exploration.choose_limits();
    for _ in 0..600 {
        exploration.step();
    }
    exploration.recover();
}

impl Exploration {
    /// Chooses small limits, so that catching up often takes many messages.
    fn choose_limits(&mut self) {
        self.cluster.config.max_append_bytes = self.random.usize(..500);
        self.cluster.config.max_inflight_bytes = self.random.usize(..1_000);
        for number in 1..=self.servers {
            let config = self.cluster.config.clone();
            self.cluster.act(number, |server| server.node.config = config);
        }
    }

    fn step(&mut self) {
        let number = self.random.u64(1..=self.servers);
        if self.random.u64(..self.calm) == 0 {
            let fault = self.faults[self.random.usize(..self.faults.len())];
            self.upset(fault, number);
        } else if self.random.u64(..10) >= self.slowness && self.cluster.end_write(number) {
        } else if !self.cluster.network.is_empty() {
            let position = self.choose_message();
            let envelope = self.cluster.network.remove(position);
            self.deliver(envelope);
        } else {
            let leader = self.cluster.leader().unwrap_or(number);
            match self.random.u8(..4) {
                0 => {
                    self.cluster.batch = self.random.u16(1..4);
                    self.cluster.propose(leader);
                }
                1 => _ = self.cluster.read(number),
                _ => self.pass_time(number, 100),
            }
        }
        // A server can handle several messages before it sends and writes.
        if self.random.u8(..4) > 0 {
            self.cluster.collect(number);
        }
    }

    fn id(&mut self) -> MemberId {
        id(self.random.u64(1..=self.servers))
    }

    fn choose_message(&mut self) -> usize {
        let in_order = self.random.u64(..10) >= self.disorder;
        if in_order { 0 } else { self.random.usize(..self.cluster.network.len()) }
    }

    fn deliver(&mut self, envelope: Envelope) {
        let to = envelope.to.0;
        self.delivered.push(envelope.clone());
        self.cluster.deliver(envelope);
        if self.random.u8(..4) > 0 {
            self.cluster.collect(to);
        }
    }

    fn pass_time(&mut self, number: u64, milliseconds: u64) {
        let time = Duration::from_millis(milliseconds);
        self.cluster.act_quietly(number, |server| server.tick(time));
        self.cluster.read_history(number);
        self.cluster.send_snapshots(number);
    }

    fn upset(&mut self, fault: Fault, number: u64) {
        let has_messages = !self.cluster.network.is_empty();
        match fault {
            Fault::Timeout => {
                let milliseconds = [300, 600, 1200][self.random.usize(..3)];
                self.pass_time(number, milliseconds);
            }
            Fault::Campaign => {
                for number in [number, self.random.u64(1..=self.servers)] {
                    self.cluster.act_quietly(number, Raft::campaign_now);
                }
            }
            Fault::Repeat if has_messages => {
                let position = self.choose_message();
                let envelope = self.cluster.network[position].clone();
                self.deliver(envelope);
            }
            Fault::Lose if has_messages => {
                let position = self.choose_message();
                self.cluster.network.remove(position);
            }
            Fault::Repeat | Fault::Lose => {}
            Fault::Replay => self.replay(number),
            Fault::Crash => self.crash(number),
            Fault::Start => self.cluster.start_all(),
            Fault::Snapshot => self.cluster.take_snapshot(number),
            Fault::Transfer => {
                let to = self.id();
                self.cluster.act_quietly(number, |server| server.transfer_leadership(to));
            }
            Fault::Change => self.change(),
            Fault::Cut => self.cut(number),
            Fault::Disconnect => {
                let other = self.id();
                self.cluster.act_quietly(number, |server| server.handle_peer_down(other));
            }
        }
    }

    fn replay(&mut self, number: u64) {
        let earlier = self.delivered.iter().filter(|envelope| envelope.to == id(number));
        for envelope in self.random.choose_multiple(earlier, 8) {
            self.cluster.deliver(envelope.clone());
        }
    }

    /// Some of the writes reached the disk, although the server does not know it yet.
    fn crash(&mut self, number: u64) {
        let disk = &mut self.cluster.server(number).disk;
        for _ in 0..self.random.usize(..=disk.jobs.len()) {
            disk.end_job();
        }
        self.cluster.crash(number);
    }

    /// Cuts a link or splits the cluster, or ends this.
    fn cut(&mut self, number: u64) {
        match self.random.u8(..3) {
            0 => self.cluster.cut.clear(),
            1 => {
                let link = (id(number), self.id());
                self.cluster.cut.insert(link);
            }
            _ => {
                let part: Vec<u64> = (1..=self.servers).filter(|_| self.random.bool()).collect();
                self.cluster.isolate(&part);
            }
        }
    }

    /// Changes one member.
    fn change(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        let mut next = Membership::clone(self.cluster.at(leader).log().membership());
        let other = self.id();
        let suffrage = if self.random.bool() { Suffrage::Voter } else { Suffrage::Learner };
        if self.random.bool() {
            next.members.remove(&other);
        } else {
            next.members.insert(other, Member { pid: Pid::new(other.0 as u32), suffrage });
        }
        if next.voters().next().is_some() {
            self.cluster.act_quietly(leader, |server| server.change_membership(next, Timestamp(1)));
        }
    }

    /// Ends all faults. Then all servers must commit the same, and answer reads.
    fn recover(&mut self) {
        self.cluster.heal();
        self.cluster.start_all();
        self.cluster.settle();
        self.wait_until(|cluster, leader, member| {
            cluster.at(member).commit() == cluster.at(leader).log().last().index
        });
        let reads: Vec<_> = (1..=self.servers).map(|number| self.cluster.read(number)).collect();
        self.wait_until(|cluster, _, member| {
            reads[member as usize - 1] <= Some(cluster.at(member).confirmed_read().number)
        });
    }

    /// Waits until there is a leader, and all members satisfy a condition.
    fn wait_until(&mut self, condition: impl Fn(&Cluster, u64, u64) -> bool) {
        for _ in 0..200 {
            let cluster = &mut self.cluster;
            let is_reached = cluster.leader().is_some_and(|leader| {
                let members = cluster.at(leader).log().membership().members.keys();
                members.map(|id| id.0).all(|member| condition(cluster, leader, member))
            });
            if is_reached {
                return;
            }
            cluster.tick(Duration::from_millis(50));
        }
        panic!("the cluster does not recover: {}", self.cluster.describe());
    }
}

/// `CONSENSUS_SEEDS=<count>` runs more seeds than usual.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn random_schedules_keep_all_promises() {
    let count = std::env::var("CONSENSUS_SEEDS").map_or(1_000, |count| count.parse().unwrap());
    for seed in 0..count {
        explore(seed);
    }
}
