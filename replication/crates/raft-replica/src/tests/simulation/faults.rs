//! Random faults, at the moments when they hurt. Any of them can overlap with the others and with
//! the operator's work.

use std::collections::BTreeSet;

use super::snapshots::rot_snapshot;
use super::*;
use crate::storage;
use crate::testing::server::{APPLY_DELAY, DISK_DELAY};
use crate::tests::journal::{self, Content, Flaw, Quirk};

/// No run lasts this long.
const FOREVER: Duration = Duration::from_secs(100_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    PowerCut,
    Shutdown,
    /// The server announces its shutdown, and drains its clients until the fix.
    Drain,
    /// The power fails again while the server starts.
    InterruptedStart,
    /// The power fails between a write and its sync, several times in a row.
    TornWrites,
    /// All servers lose power at once.
    Blackout,
    Suspension,
    BrokenLinks,
    Isolation,
    OneWayRepair,
    /// Messages are lost, late and repeated.
    BadNetwork,
    SlowDisk,
    SlowStateMachine,
    WrongClocks,
    /// Both clocks run too fast or too slowly.
    DriftingClocks,
    /// The monotonic clock jumps forward, and perhaps the wall clock with it.
    JumpingClocks,
    LeadershipTransfer,
    /// A server restarts with another priority as a leader.
    NewPriority,
    /// The disk or the state machine hangs until the process ends.
    Hang,
    /// The operator starts a program that cannot talk to the others.
    WrongProgram,
    /// Not a single byte is free.
    FullDisk,
    /// The server fills the disk by itself.
    SmallDisk,
    /// Other programs leave only the reserve, whatever the server writes or deletes.
    CrowdedDisk,
    /// A read, a write or a sync fails, or no file can be opened.
    DiskError,
    /// The disk fails the kernel's background writes, and the page cache drops these pages now or
    /// later.
    FailedWriteback,
    /// All reads fail. No server may take that for corruption.
    ReadOutage,
    FailingSnapshots,
    SlowSnapshots,
    SlowCommands,
    /// A query blocks the state machine, for a while or until the fix.
    BlockedQuery,
    /// The snapshot of a running server becomes corrupt.
    Rot,
    /// The state machine fails to load a snapshot, as if its memory were too small.
    SmallMachine,
    /// The state machine responds differently than all others.
    Divergence,
}

/// Each seed enables some of these faults. They provoke elections and retransmissions.
const DISRUPTIONS: [Fault; 21] = [
    Fault::Kill,
    Fault::PowerCut,
    Fault::Shutdown,
    Fault::Drain,
    Fault::InterruptedStart,
    Fault::TornWrites,
    Fault::Blackout,
    Fault::Suspension,
    Fault::BrokenLinks,
    Fault::Isolation,
    Fault::OneWayRepair,
    Fault::BadNetwork,
    Fault::SlowDisk,
    Fault::SlowStateMachine,
    Fault::WrongClocks,
    Fault::DriftingClocks,
    Fault::JumpingClocks,
    Fault::LeadershipTransfer,
    Fault::NewPriority,
    Fault::Hang,
    Fault::WrongProgram,
];

/// Most seeds also enable some of these faults. They last longer, so that the others hit a server
/// that is already ill.
const AILMENTS: [Fault; 13] = [
    Fault::FullDisk,
    Fault::SmallDisk,
    Fault::CrowdedDisk,
    Fault::DiskError,
    Fault::FailedWriteback,
    Fault::ReadOutage,
    Fault::SlowSnapshots,
    Fault::SlowCommands,
    Fault::BlockedQuery,
    Fault::Rot,
    Fault::FailingSnapshots,
    Fault::SmallMachine,
    Fault::Divergence,
];

/// Causes faults. Each seed uses only some kinds, since many defects need the same fault several
/// times (swarm testing).
#[derive(Debug)]
pub(super) struct Faults {
    random: Rng,
    kinds: Vec<Fault>,
    /// The share of the steps that inject a fault.
    share: f64,
    /// The ailments and the hangs that are not fixed yet.
    lasting: BTreeSet<(Pid, Fault)>,
}

impl Faults {
    pub(super) fn new(mut random: Rng) -> Self {
        let mut kinds = Vec::new();
        let is_narrow = random.u8(..4) == 0;
        for _ in 0..if is_narrow { random.u8(1..3) } else { random.u8(2..9) } {
            kinds.extend(random.choice(DISRUPTIONS));
        }
        for _ in 0..if is_narrow { random.u8(..2) } else { random.u8(..5) } {
            kinds.extend(random.choice(AILMENTS));
        }
        let share = 0.03 + 0.37 * random.f64();
        Self { kinds, share, lasting: BTreeSet::new(), random }
    }

    /// Returns whether a server suffers from a lasting fault. A diverging server works well until
    /// it is marked.
    pub(super) fn impairs(&self, pid: Pid) -> bool {
        self.lasting.iter().any(|&(victim, fault)| victim == pid && fault != Fault::Divergence)
    }

    pub(super) fn hangs(&self, pid: Pid) -> bool {
        self.lasting.contains(&(pid, Fault::Hang))
    }

    /// May cause a fault or end some, and then lets time pass.
    pub(super) fn step(&mut self, site: &mut Site) {
        if self.random.f64() < self.share.max(0.2) {
            self.heal(site);
        }
        for &(pid, fault) in &self.lasting {
            renew(site, pid, fault);
        }
        if self.random.f64() < self.share {
            self.strike(site);
        }
        self.wait(&mut site.cluster);
        let pid = self.random.choice(site.cluster.pids()).unwrap();
        connections::report_failures(&mut site.cluster, pid);
    }

    /// Lets time pass. Mostly the next step comes while messages and writes are still under way.
    fn wait(&mut self, cluster: &mut Journals) {
        let leader = cluster.leader();
        match self.random.u8(..if leader.is_some() { 24 } else { 4 }) {
            0 => {
                let is_elected =
                    |cluster: &Journals| cluster.leader().is_some_and(|new| Some(new) != leader);
                cluster.run_until(Duration::from_millis(1_200), is_elected);
            }
            1 | 4..=6 => cluster.run(Duration::from_millis(self.random.u64(..250))),
            _ => cluster.run(cluster.network.delay * self.random.u32(..64) / 8),
        }
    }

    fn strike(&mut self, site: &mut Site) {
        let cluster = &mut site.cluster;
        let pids = cluster.pids();
        let anyone = pids[self.random.usize(..pids.len())];
        // Often the leader, since that hurts most.
        let victim = match cluster.leader() {
            Some(leader) if self.random.bool() => leader,
            _ => anyone,
        };
        // The same cause often hits several servers, or all.
        let share = self.random.choice([0.0, 0.0, 0.5, 1.0]).unwrap();
        let mut victims = pids.clone();
        victims.retain(|pid| *pid == victim || self.random.f64() < share);
        let time = Duration::from_millis(self.random.u64(..3_000));
        let slow = time / (1 << self.random.u8(1..8));
        let fault = self.kinds[self.random.usize(..self.kinds.len())];
        trace(cluster, format_args!("fault: {fault:?} at {victim}, or at {victims:?}"));
        match fault {
            Fault::Kill => self.crash(cluster, &[victim], Cluster::crash),
            Fault::Shutdown => cluster.shutdown(victim),
            Fault::InterruptedStart => self.interrupt_start(cluster, victim),
            Fault::TornWrites => self.tear_writes(site, victim),
            Fault::OneWayRepair => cluster.join(victim, anyone),
            Fault::PowerCut => self.crash(cluster, &[victim], Cluster::cut_power),
            Fault::Blackout => self.crash(cluster, &pids, Cluster::cut_power),
            Fault::Suspension => cluster.suspend(victim, time),
            Fault::BrokenLinks => self.break_links(cluster),
            Fault::Isolation => self.isolate(cluster, victim),
            Fault::BadNetwork => cluster.network.unreliability = self.random.f64() * 0.3,
            Fault::SlowDisk => cluster.server(victim).disk_delay = slow,
            Fault::SlowStateMachine => cluster.server(victim).apply_delay = slow,
            Fault::WrongClocks => {
                let offset = wrong_clock(site.epoch, &mut self.random);
                for pid in victims {
                    cluster.server(pid).clock_offset = offset;
                }
            }
            Fault::DriftingClocks => {
                let percent = self.random.choice([50, 90, 99, 101, 110, 200]).unwrap();
                for pid in self.victims_of_clock_fault(site, victim, victims) {
                    site.cluster.server(pid).clock_percent = percent;
                }
            }
            Fault::JumpingClocks => {
                let jump = Duration::from_millis(1 << self.random.u8(6..32));
                let jump_of_date = if self.random.bool() { jump } else { Duration::ZERO };
                for pid in self.victims_of_clock_fault(site, victim, victims) {
                    site.cluster.server(pid).clock_jump += jump;
                    site.cluster.server(pid).clock_offset += jump_of_date;
                }
            }
            Fault::LeadershipTransfer => {
                site.transfer_leadership(victim, pids[self.random.usize(..pids.len())]);
            }
            Fault::NewPriority => self.change_priority(site, anyone),
            Fault::WrongProgram => {
                connections::run_wrong_program(cluster, victim, &mut self.random);
            }
            Fault::Rot => self.rot(site, victim),
            Fault::FailedWriteback => {
                for pid in victims {
                    self.fail_writeback(site, pid);
                }
            }
            Fault::DiskError | Fault::Drain => self.afflict(site, victim, fault),
            Fault::Hang => {
                self.afflict(site, victim, fault);
                if self.random.u8(..3) == 0 {
                    let random = &mut self.random.fork();
                    promises::check(site, self, random);
                }
            }
            Fault::Divergence => {
                // Mostly a single server diverges, since only then a quorum agrees.
                for pid in if self.random.u8(..4) == 0 { victims } else { vec![victim] } {
                    self.afflict(site, pid, fault);
                }
                promises::expect_mark(site, self, victim);
            }
            Fault::FullDisk
            | Fault::SmallDisk
            | Fault::CrowdedDisk
            | Fault::ReadOutage
            | Fault::FailingSnapshots
            | Fault::SlowSnapshots
            | Fault::SlowCommands
            | Fault::BlockedQuery
            | Fault::SmallMachine => {
                for pid in victims {
                    self.afflict(site, pid, fault);
                }
                // The usual clients would rarely reach a limit before the fix.
                if self.random.u8(..6) == 0 {
                    clients::flood(site, &mut self.random);
                }
            }
        }
    }

    /// Mostly returns the same server each time. Once a quorum has had such a fault, the bound on
    /// the time is much weaker.
    fn victims_of_clock_fault(&mut self, site: &Site, victim: Pid, several: Vec<Pid>) -> Vec<Pid> {
        let unreliable = &mut site.checks.borrow_mut().safety.unreliable_clocks;
        let usual = unreliable.first().copied().unwrap_or(victim);
        let victims = if self.random.u8(..8) == 0 { several } else { vec![usual] };
        unreliable.extend(&victims);
        victims
    }

    /// Leaves a server only its reserve, until the faults end.
    pub(super) fn crowd_disk(&mut self, site: &mut Site, pid: Pid) {
        self.afflict(site, pid, Fault::CrowdedDisk);
    }

    /// Begins a fault that lasts until it is fixed.
    fn afflict(&mut self, site: &mut Site, pid: Pid, fault: Fault) {
        self.lasting.insert((pid, fault));
        let takes_no_space = matches!(
            fault,
            Fault::Hang
                | Fault::Drain
                | Fault::SlowSnapshots
                | Fault::SlowCommands
                | Fault::BlockedQuery
                | Fault::SmallMachine
                | Fault::Divergence
        );
        if !takes_no_space {
            site.checks.borrow_mut().outcomes.may_lack_space.insert(pid);
        }
        let cluster = &mut site.cluster;
        let random = &mut self.random;
        let disk = cluster.disk(pid).clone();
        match fault {
            Fault::Hang if random.bool() => cluster.server(pid).disk_delay = FOREVER,
            Fault::Hang => cluster.server(pid).apply_delay = FOREVER,
            Fault::Drain => {
                site.checks.borrow_mut().handovers.handle_drain(cluster, pid);
                cluster.announce_shutdown(pid);
            }
            Fault::FullDisk => disk.limit_space(Some(disk.used_space())),
            Fault::SmallDisk => {
                let used = disk.used_space();
                disk.limit_space(Some(used + random.usize(..=2 * used)));
            }
            Fault::DiskError => fail_disk(&disk, random),
            Fault::ReadOutage => disk.fail_all_reads(),
            Fault::FailedWriteback => disk.fail_writeback(random),
            Fault::FailingSnapshots => {
                let flaw =
                    random.choice([Flaw::Unwritable, Flaw::Unreadable, Flaw::Panics]).unwrap();
                change_machine(cluster, pid, |content| content.flaw.set(flaw));
                cluster.request_snapshot(pid);
            }
            Fault::SlowSnapshots => {
                cluster.server(pid).snapshot_delay = Duration::from_millis(1 << random.u8(6..15));
            }
            Fault::SlowCommands => {
                cluster.server(pid).command_delay = Duration::from_millis(1 << random.u8(3..12));
            }
            Fault::BlockedQuery => {
                let time = Duration::from_millis(1 << random.u8(8..20));
                cluster.server(pid).blocked_until = cluster.now() + time;
            }
            _ => renew(site, pid, fault),
        }
    }

    /// The fault lasts, because the server learns of it only at its next sync, or when it reads a
    /// lost page.
    fn fail_writeback(&mut self, site: &mut Site, pid: Pid) {
        self.afflict(site, pid, Fault::FailedWriteback);
        if self.random.bool() {
            site.cluster.disk(pid).evict();
        }
    }

    fn rot(&mut self, site: &mut Site, pid: Pid) {
        if site.cluster.process(pid).is_none() || self.hangs(pid) {
            return;
        }
        rot_snapshot(site, pid, &mut self.random);
    }

    /// Sometimes waits until a handover begins, so that the next faults and commands hit it.
    fn change_priority(&mut self, site: &mut Site, pid: Pid) {
        site.checks.borrow_mut().handovers.are_requested = true;
        let cluster = &mut site.cluster;
        cluster.server(pid).leader_priority = self.random.u8(..4);
        cluster.kill(pid);
        cluster.supervise(pid);
        if self.random.u8(..3) == 0 {
            let is_handing_over = |cluster: &Journals| {
                cluster.rafts().any(|(_, raft)| raft.is_leader() && !raft.accepts_proposals())
            };
            cluster.run_until(cluster.settings.election_timeouts(24), is_handing_over);
        }
    }

    /// Ends processes. A supervisor starts some of them again at once.
    fn crash(&mut self, cluster: &mut Journals, victims: &[Pid], end: fn(&mut Journals, Pid)) {
        for &victim in victims {
            end(cluster, victim);
            if self.random.bool() {
                cluster.supervise(victim);
            }
        }
    }

    fn interrupt_start(&mut self, cluster: &mut Journals, victim: Pid) {
        cluster.crash(victim);
        let disk = &cluster.server(victim).disk;
        disk.inject(disk.changes() + self.random.u64(..12), storage::DiskFault::Crash);
        cluster.supervise(victim);
        self.crash(cluster, &[victim], Cluster::cut_power);
    }

    /// Each write then lands on the remains of the one before.
    fn tear_writes(&mut self, site: &mut Site, victim: Pid) {
        for _ in 0..self.random.u8(1..4) {
            let Some(leader) = site.cluster.leader() else { return };
            for _ in 0..self.random.u8(1..4) {
                site.append(leader, self.random.usize(..=clients::MAX_PADDING));
            }
            let cluster = &mut site.cluster;
            let is_writing = |cluster: &Journals| {
                cluster.raft(victim).is_none_or(|raft| raft.durable() < raft.log().last().index)
            };
            cluster.run_until(cluster.settings.election_timeouts(1), is_writing);
            let disk = cluster.disk(victim);
            disk.inject(disk.changes() + 1, storage::DiskFault::Crash);
            cluster.cut_power(victim);
            cluster.supervise(victim);
        }
    }

    /// Breaks some connections, each in one direction.
    fn break_links(&mut self, cluster: &mut Journals) {
        for from in cluster.pids() {
            for to in cluster.pids().into_iter().filter(|_| self.random.u8(..4) == 0) {
                cluster.cut(from, to);
            }
        }
    }

    /// Cuts one server off, and connects all others. The server may still hear some of them.
    fn isolate(&mut self, cluster: &mut Journals, victim: Pid) {
        cluster.repair();
        for other in cluster.pids() {
            cluster.cut(victim, other);
            if self.random.u8(..4) != 0 {
                cluster.cut(other, victim);
            }
        }
    }

    /// Ends some faults.
    fn heal(&mut self, site: &mut Site) {
        if self.random.u8(..4) == 0 {
            site.cluster.repair();
        }
        for pid in site.cluster.pids() {
            if self.random.u8(..6) == 0 {
                self.fix(site, pid);
            }
            if self.random.bool() {
                revive(&mut site.cluster, pid);
            }
        }
    }

    /// Ends all faults, except that some clocks stay wrong.
    pub(super) fn end(mut self, site: &mut Site) {
        trace(&site.cluster, format_args!("fault: ends {self:?}"));
        site.cluster.repair();
        for pid in site.cluster.pids() {
            self.fix(site, pid);
            revive(&mut site.cluster, pid);
        }
    }

    /// Ends the lasting faults of a server. A process needs a restart if it hangs, diverged or lost
    /// writes, and a draining one shuts down.
    fn fix(&mut self, site: &mut Site, pid: Pid) {
        let needs_restart = self.hangs(pid)
            || self.lasting.contains(&(pid, Fault::Divergence))
            || self.lasting.contains(&(pid, Fault::FailedWriteback));
        if self.lasting.contains(&(pid, Fault::Drain)) {
            site.cluster.shutdown(pid);
        }
        self.lasting.retain(|(victim, _)| *victim != pid);
        let cluster = &mut site.cluster;
        if self.random.bool() {
            cluster.server(pid).clock_offset = site.epoch;
        }
        cluster.server(pid).clock_percent = 100;
        cluster.server(pid).snapshot_delay = Duration::ZERO;
        cluster.server(pid).command_delay = Duration::ZERO;
        cluster.server(pid).blocked_until = Duration::ZERO;
        cluster.repair_disk(pid);
        change_machine(cluster, pid, |content| {
            content.flaw.set(Flaw::None);
            *content.quirk.lock() = Quirk::None;
        });
        if needs_restart {
            cluster.kill(pid);
            revive(cluster, pid);
        }
    }
}

/// Returns the offset of a clock that is between a second and two years off.
pub(super) fn wrong_clock(correct: Duration, random: &mut Rng) -> Duration {
    let error = Duration::from_secs(1 << random.u8(..27));
    if random.bool() { correct + error } else { correct - error }
}

/// Repeats a lasting fault that the server's writes or its restart would otherwise end.
fn renew(site: &Site, pid: Pid, fault: Fault) {
    let cluster = &site.cluster;
    let set_quirk = |quirk| change_machine(cluster, pid, |content| *content.quirk.lock() = quirk);
    match fault {
        Fault::CrowdedDisk => {
            let disk = cluster.disk(pid);
            let used = disk.used_space();
            let settings = &cluster.settings;
            let reserve = 4 * settings.reserve_bytes_per_member;
            disk.limit_space(Some(used + reserve.min(used / 3)));
        }
        Fault::FailedWriteback => cluster.disk(pid).evict(),
        Fault::SmallMachine => set_quirk(Quirk::FailsToLoadSnapshot),
        Fault::Divergence => {
            set_quirk(Quirk::Responds(pid));
            if let Some(process) = cluster.process(pid) {
                let session = process.parts.engine.session();
                site.checks.borrow_mut().divergence.handle_fault(pid, session);
            }
        }
        _ => {}
    }
}

fn fail_disk(disk: &storage::SimulatedDisk, random: &mut Rng) {
    let later = random.u64(..10);
    match random.u8(..5) {
        0 => disk.inject(disk.changes() + later, storage::DiskFault::Error),
        1 => disk.inject(disk.changes() + later, storage::DiskFault::Full),
        2 => disk.inject_read_error(disk.reads() + later),
        3 => disk.exhaust_descriptors(),
        _ => {
            disk.use_copy_on_write();
            disk.limit_space(Some(disk.used_space()));
        }
    }
}

/// Changes the state machine of a server, if it runs. The change ends with the process.
pub(super) fn change_machine(cluster: &Journals, pid: Pid, change: impl FnOnce(&Content)) {
    if cluster.process(pid).is_some() {
        journal::read(cluster, pid, change);
    }
}

/// Gives a server its usual speed, and starts it if it does not run.
fn revive(cluster: &mut Journals, pid: Pid) {
    let server = cluster.server(pid);
    server.disk_delay = DISK_DELAY;
    server.apply_delay = APPLY_DELAY;
    cluster.supervise(pid);
}
