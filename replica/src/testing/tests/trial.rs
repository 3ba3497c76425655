//! One seed of the simulation: random operations under random faults, then the checks.

use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::{LogLimits, Settings};
use crate::status::Problem;
use crate::storage::{Fault, SimulatedDisk};
use crate::testing::cluster::Cluster;
use crate::testing::explore::NameSeed;
use crate::testing::faults::Faults;
use crate::testing::recorded::{Record, Recorded};
use crate::testing::tests::history::{History, Journals};
use crate::testing::tests::journal::Journal;

/// How long the cluster may take to recover after the last fault. A hanging snapshot takes a minute to notice.
const RECOVERY: Duration = Duration::from_secs(90);

/// How often the operator looks for servers with an outdated configuration.
const UPDATE: Duration = Duration::from_secs(5);

struct Trial {
    cluster: Journals,
    history: History,
    random: Rng,
    /// A server that never recovers. The others have to work without it.
    victim: Option<Pid>,
}

pub(super) fn run(seed: u64) {
    let _name = NameSeed(seed);
    let (mut trial, mut faults) = (Trial::new(seed), Faults::new(seed));
    // A disk that fails cannot note what it has synced, so damage to it could go unnoticed. And a cluster that
    // shrinks to one server does not survive the loss of that disk.
    let extras: &[fn(&mut Trial)] = match trial.random.u8(..12) {
        0 | 1 => &[Trial::change_members],
        2 => &[Trial::change_members, Trial::fail_disk],
        3 => &[Trial::change_members, Trial::change_members, Trial::damage_disk],
        4 => &[Trial::fail_disk],
        5 | 6 => &[Trial::damage_disk],
        7 => &[Trial::wipe_disk],
        _ => &[],
    };
    let steps = if seed % 100 == 99 { 1_000 } else { 80 };
    for _ in 0..steps {
        if let Some(extra) = trial.random.choice(extras).filter(|_| trial.random.u8(..20) == 0) {
            extra(&mut trial);
        }
        trial.history.begin(&mut trial.cluster, &mut trial.random);
        faults.step(&mut trial.cluster);
        trial.history.note(&mut trial.cluster);
    }
    Faults::end(&mut trial.cluster);
    if extras.is_empty() {
        trial.disable_a_server();
    }
    trial.recover();
    trial.check();
}

impl Trial {
    /// Starts a cluster with random limits. They are small, so that a few commands reach them.
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(!seed);
        let servers = [1, 2, 4, 5, 5].get(random.usize(..16)).copied().unwrap_or(3);
        let snapshot_after = random.usize(300..4_000);
        let log = LogLimits {
            snapshot_after,
            keep: random.usize(..1_000),
            chunk: random.u64(100..1_000),
        };
        let mut settings = Settings { log, ..Settings::default() };
        settings.consensus.append_bytes = 1 << random.u8(6..14);
        settings.consensus.in_flight_bytes = 1 << random.u8(7..16);
        let record = Record::default();
        let machine = move || Recorded::new(Journal::default(), &record);
        let mut cluster = Cluster::with_settings(servers, seed, settings, machine);
        cluster.network.delay = Duration::from_micros(100 << random.u8(..7));
        Self { cluster, history: History::default(), random, victim: None }
    }

    fn any_server(&mut self) -> Pid {
        self.random.choice(self.cluster.pids()).unwrap()
    }

    /// Adds a server, and asks for a random selection of it, the members and a former member as the new members.
    fn change_members(&mut self) {
        let Self { cluster, random, .. } = self;
        let mut members = cluster.members();
        let (Some(&stays), new) = (members.first(), Pid::new(cluster.pids().len() as u32 + 1))
        else {
            return;
        };
        members.extend(Some(new).filter(|new| *new < Pid::new(9)));
        members.extend(random.choice(cluster.pids()).filter(|_| random.bool()));
        random.shuffle(&mut members);
        members.truncate(random.usize(1..=5));
        members.push(stays);
        members.sort_unstable();
        members.dedup();
        if members.contains(&new) {
            cluster.add_server(new, &members);
        }
        if let Some(server) = random.choice(cluster.running().collect::<Vec<_>>()) {
            cluster.reconfigure(server, members);
        }
    }

    /// Lets one of the next operations of a disk fail.
    fn fail_disk(&mut self) {
        let pid = self.any_server();
        let disk = self.cluster.disk(pid);
        disk.inject(disk.changes() + self.random.u64(..10), Fault::Error);
    }

    fn damage_disk(&mut self) {
        let pid = self.any_server();
        self.cluster.cut_power(pid);
        damage_a_file(self.cluster.disk(pid), &mut self.random);
        self.cluster.start(pid);
    }

    fn wipe_disk(&mut self) {
        let pid = self.any_server();
        if self.victim.is_none() && self.cluster.members().len() >= 3 {
            self.victim = Some(pid);
            self.cluster.wipe(pid);
            self.cluster.start(pid);
        }
    }

    /// Kills a server for good, or lets its disk or its state machine hang for good.
    fn disable_a_server(&mut self) {
        if self.cluster.members().len() < 3 {
            return;
        }
        let anyone = self.any_server();
        let pid = self.cluster.leader().filter(|_| self.random.bool()).unwrap_or(anyone);
        self.victim = Some(pid);
        match self.random.u8(..3) {
            0 => self.cluster.kill(pid),
            1 => self.cluster.server(pid).disk_delay = 100 * RECOVERY,
            _ => self.cluster.server(pid).apply_delay = 100 * RECOVERY,
        }
    }

    /// Waits until the last change has ended, and all members answer.
    fn recover(&mut self) {
        let end = self.cluster.now() + RECOVERY;
        let mut next_update = self.cluster.now() + UPDATE;
        let mut asked = Vec::new();
        while !self.has_lost_majority() {
            if self.cluster.now() >= next_update {
                next_update += UPDATE;
                self.update_configurations();
            }
            let target = self.cluster.open_target();
            let mut members = self.cluster.members();
            members.retain(|pid| Some(*pid) != self.victim);
            // A server that was removed before it was wanted again has stopped.
            target.iter().flatten().chain(&members).for_each(|pid| self.cluster.start(*pid));
            if target.is_none() && asked != members {
                self.history.begin_at(&mut self.cluster, &members);
                asked = members;
            } else if target.is_none() && !asked.is_empty() && self.history.has_ended(&asked) {
                return;
            }
            let cluster = &mut self.cluster;
            assert!(cluster.now() < end, "no progress, with the target {target:?}: {cluster:#?}");
            cluster.run(Duration::from_millis(50));
            self.history.note(cluster);
        }
    }

    /// Does what an operator has to do for a server that lists only former members.
    fn update_configurations(&mut self) {
        let lost = self.cluster.most_recent().map(|pid| self.cluster.unknown_to(pid));
        for pid in lost.unwrap_or_default() {
            self.cluster.update_configuration(pid);
            self.history.begin_at(&mut self.cluster, &[pid]);
        }
    }

    /// Returns whether so many disks have lost entries that the cluster must stand still.
    fn has_lost_majority(&self) -> bool {
        let problem = |pid| self.cluster.status(pid).and_then(|status| status.problem);
        let damaged =
            self.cluster.running().filter(|pid| problem(*pid) == Some(Problem::LostEntries));
        self.cluster.leader().is_none() && self.cluster.needs_one_of(&damaged.collect::<Vec<_>>())
    }

    fn check(&mut self) {
        self.history.check(&self.cluster);
        for status in self.cluster.running().filter_map(|pid| self.cluster.status(pid)) {
            assert!(status.differing.is_empty(), "false alarm: {status}");
        }
    }
}

/// Changes a byte of a segment or snapshot, cuts the file short, or removes it.
fn damage_a_file(disk: &SimulatedDisk, random: &mut Rng) {
    let mut names = disk.names();
    names.retain(|name| name.ends_with(".log") || name.ends_with(".snapshot"));
    let Some(name) = random.choice(names) else { return };
    let share = random.f64();
    let place = |content: &[u8]| (content.len() as f64 * share) as usize;
    match random.u8(..3) {
        0 => disk.remove(&name),
        1 => disk.damage(&name, |content| content.truncate(place(content))),
        _ => disk.damage(&name, |content| {
            let place = place(content);
            content.iter_mut().skip(place).take(1).for_each(|byte| *byte ^= 1);
        }),
    }
}
