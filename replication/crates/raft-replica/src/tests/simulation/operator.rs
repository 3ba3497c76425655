//! An operator who follows the guide, and makes the usual mistakes.
//!
//! The operator destroys data only while the other voters are a majority, so the cluster must
//! always recover.

use std::sync::Arc;

use super::backups::Archive;
use super::corruption::{check_read_error, check_wrong_owner, corrupt_a_file};
use super::durability::recover;
use super::snapshots::rot_transfer;
use super::*;
use crate::engine::ReconfigureUntil;
use crate::engine::packet::{ClockReading, Content, Eviction, Fitness, Packet, PeerIdentity};
use crate::id::{Index, MemberId};
use crate::membership::{Address, Key, Membership, Servers, Suffrage};
use crate::storage::SimulatedDisk;
use crate::testing::cluster::CallTicket;

/// There are few pids, so they are often reused.
const MAX_PID: u32 = 6;

#[derive(Clone, Copy, Debug)]
enum Action {
    Add,
    Remove,
    Replace,
    ShrinkToOne,
    ReconfigureWithOldFile,
    StartWithOldFile,
    Move,
    MoveAll,
    AddFirstKeys,
    RotateKey,
    UseRevokedKey,
    RollingRestart,
    Wipe,
    Corrupt,
    RollBack,
    /// Wipes a server, and corrupts the snapshot with which it rejoins.
    CorruptTransfer,
    PromoteOrDemote,
    PromoteOrDemoteFromOldList,
    BackUp,
    BackUpWithBase,
    KeepDoubtfulBases,
    Depose,
    /// Deposes the leader while it removes a server.
    DeposeDuringRemoval,
}

/// Each seed chooses some of these groups.
const GROUPS: [&[Action]; 18] = {
    use Action::*;
    [
        &[Add, Add, Remove, Replace],
        &[Add, Add, ShrinkToOne],
        &[Add, Remove, ReconfigureWithOldFile, StartWithOldFile],
        &[Move, Move, MoveAll, StartWithOldFile],
        &[RotateKey, RotateKey, RotateKey, UseRevokedKey, StartWithOldFile, ReconfigureWithOldFile],
        &[AddFirstKeys, RotateKey],
        &[RollingRestart],
        &[Wipe, Wipe, CorruptTransfer],
        &[Corrupt, Corrupt],
        &[RollBack, RollBack],
        &[Add, Remove, RotateKey, UseRevokedKey, BackUp],
        &[PromoteOrDemote, PromoteOrDemote, PromoteOrDemoteFromOldList],
        &[Add, PromoteOrDemote, BackUp],
        &[BackUp],
        &[BackUp, BackUpWithBase, BackUpWithBase],
        &[KeepDoubtfulBases, KeepDoubtfulBases, BackUpWithBase],
        &[Depose],
        &[Add, DeposeDuringRemoval],
    ]
};

#[derive(Default)]
pub(super) struct Operator {
    random: Rng,
    actions: Vec<Action>,
    /// The share of the steps with an action.
    share: f64,
    old_files: Vec<Servers>,
    old_directories: Vec<(Pid, MemberId, SimulatedDisk)>,
    pub archive: Archive,
    /// How many urls and keys were made.
    names: u32,
}

impl Operator {
    pub(super) fn new(mut random: Rng) -> Self {
        let groups = (0..random.u8(..5)).filter_map(|_| random.choice(GROUPS));
        let actions = groups.flatten().copied().collect();
        let share = 0.05 + 0.25 * random.f64();
        Self { random, actions, share, ..Self::default() }
    }

    /// Returns the operator of a restored cluster. It makes no key a second time.
    pub(super) fn successor(self) -> Self {
        Self { names: self.names, archive: self.archive, ..Self::new(self.random) }
    }

    pub(super) fn step(&mut self, site: &mut Site) {
        let Some(current) = site.membership().filter(|_| self.random.f64() < self.share) else {
            return;
        };
        let Some(&action) = self.random.choice(&self.actions) else { return };
        let pid = self.random.choice(site.cluster.pids()).unwrap();
        let target = site.with_first_keys(current.target.clone());
        trace(&site.cluster, format_args!("operator: {action:?} {pid}"));
        self.old_files.push(target.clone());
        // Often the operator undoes the last change, while its keys are still being revoked.
        let previous =
            self.old_files.iter().rfind(|file| **file != target).filter(|_| self.random.bool());
        let old_file = previous.or_else(|| self.random.choice(&self.old_files)).unwrap();
        let old_file = site.with_first_keys(old_file.clone());
        match action {
            Action::Add => self.add(site, target, None),
            Action::Remove => self.reconfigure(site, select(target, |other| other != pid)),
            Action::Replace => self.replace(site, pid, target),
            Action::ShrinkToOne => self.reconfigure(site, select(target, |other| other == pid)),
            Action::ReconfigureWithOldFile => self.reconfigure(site, old_file),
            Action::StartWithOldFile => site.restart_with(pid, &old_file),
            Action::Move => self.relocate(site, &[pid], target),
            Action::MoveAll => self.relocate(site, &site.cluster.pids(), target),
            Action::AddFirstKeys => self.add_first_keys(site, target),
            Action::RotateKey => self.rotate_key(site, pid, target),
            Action::UseRevokedKey => use_revoked_keys(site, pid, &current),
            Action::RollingRestart => self.restart_all(site),
            Action::Wipe if site.can_lose(pid) => site.wipe(pid),
            Action::Corrupt if site.can_lose(pid) => self.corrupt(site, pid),
            Action::CorruptTransfer if site.can_lose(pid) => {
                site.wipe(pid);
                site.cluster.supervise(pid);
                rot_transfer(site, pid, &mut self.random);
            }
            Action::Wipe | Action::Corrupt | Action::CorruptTransfer => {}
            Action::RollBack => self.roll_back(site, pid),
            Action::PromoteOrDemote => self.reconfigure(site, with_other_role(target, pid)),
            Action::PromoteOrDemoteFromOldList => {
                let until = if self.random.bool() {
                    ReconfigureUntil::Listed
                } else {
                    ReconfigureUntil::Complete
                };
                site.reconfigure_from(pid, old_file.clone(), with_other_role(old_file, pid), until);
            }
            // Each further backup costs time, and only few are restored.
            Action::BackUp if self.archive.len() >= 6 && self.random.u8(..8) != 0 => {}
            Action::BackUp => {
                if self.random.u8(..4) == 0 {
                    site.cluster.crash(pid);
                }
                self.archive.back_up(site, pid);
            }
            Action::BackUpWithBase => {
                if self.random.u8(..4) == 0 {
                    site.cluster.crash(pid);
                }
                self.archive.back_up_with_base(site, pid, &mut self.random);
            }
            Action::KeepDoubtfulBases => self.archive.bases.add_doubtful(site),
            Action::Depose => self.depose(site),
            Action::DeposeDuringRemoval => {
                let removed = site.cluster.leader().filter(|_| self.random.bool()).unwrap_or(pid);
                self.request(site, select(target, |other| other != removed));
                leader_changes::await_membership(&mut site.cluster, &mut self.random);
                self.depose(site);
            }
        }
        // Otherwise the server starts later, and a fault may interrupt that.
        if self.random.u8(..4) != 0 {
            site.cluster.supervise(pid);
        }
    }

    /// Continues an earlier backup after the faults, when the cluster has settled which entries are
    /// committed.
    pub(super) fn prepare_undo(&mut self, site: &mut Site) {
        let running: Vec<Pid> = site.cluster.running().collect();
        let pid = self.random.choice(running).unwrap();
        self.archive.back_up_with_base(site, pid, &mut self.random);
    }

    /// Deposes up to three leaders in a row, and may take backups of their directories.
    fn depose(&mut self, site: &mut Site) {
        let mut deposed = None;
        for _ in 0..self.random.u8(1..=3) {
            deposed = leader_changes::depose(site, &mut self.random).or(deposed);
        }
        let Some(deposed) = deposed else { return };
        if self.random.u8(..4) == 0 {
            self.archive.bases.add_doubtful(site);
        }
        leader_changes::reconnect(site, deposed, &mut self.random);
        if self.random.u8(..8) == 0 {
            self.archive.back_up(site, deposed);
        }
        site.cluster.supervise(deposed);
    }

    /// Requests a change. Often does not wait for the result.
    fn reconfigure(&mut self, site: &mut Site, file: Servers) {
        if let Some(call) = self.request(site, file).filter(|_| self.random.bool()) {
            site.cluster
                .run_until(Duration::from_millis(500), |cluster| cluster.result(call).is_some());
        }
    }

    /// Copies a file to most servers, and calls `reconfigure` on any one.
    fn request(&mut self, site: &mut Site, file: Servers) -> Option<CallTicket> {
        let running: Vec<Pid> = site.cluster.running().collect();
        let server = self.random.choice(running).filter(|_| !file.is_empty())?;
        if self.random.u8(..8) == 0 {
            plans::check(site, server, &file);
        }
        for &pid in file.keys().filter(|_| self.random.u8(..4) != 0) {
            site.copy_file(pid, &file);
        }
        let timeout = Duration::from_millis(1 << self.random.u8(6..16));
        Some(site.reconfigure(server, file, timeout))
    }

    /// Adds a new machine, or a former one with its old directory and perhaps its old key.
    fn add(&mut self, site: &mut Site, mut file: Servers, url: Option<String>) {
        let free = (1..=MAX_PID).map(Pid::new).filter(|pid| !file.contains_key(pid));
        let Some(pid) = self.random.choice(free.take(2).collect::<Vec<_>>()) else { return };
        let has_keys = site.cluster.servers.values().any(|server| server.key.is_some());
        let keys = if has_keys { [Key(self.name())].into() } else { [].into() };
        let address =
            Address { url: url.unwrap_or_else(|| self.name()), keys, ..Address::default() };
        if !site.cluster.servers.contains_key(&pid) {
            site.cluster.install(pid, Servers::from([(pid, address)]));
            site.wipe(pid);
        } else if self.random.bool() && site.can_lose(pid) {
            site.set_address(pid, address);
            if self.random.bool() {
                site.wipe(pid);
            }
        }
        file.insert(pid, site.address(pid));
        let file = site.with_real_urls(file);
        site.restart_with(pid, &file);
        self.reconfigure(site, file);
    }

    /// Replaces a server. If it is destroyed first, the new one gets its url.
    fn replace(&mut self, site: &mut Site, pid: Pid, mut file: Servers) {
        file.remove(&pid);
        let old = site.address(pid);
        let is_destroyed = self.random.bool() && site.can_lose(pid);
        if is_destroyed {
            site.wipe(pid);
            site.set_address(pid, Address { url: self.name(), ..old });
        }
        self.add(site, file, is_destroyed.then_some(old.url));
    }

    /// Gives servers other urls. Each one gets a new url, or that of the server before it.
    fn relocate(&mut self, site: &mut Site, pids: &[Pid], file: Servers) {
        let mut free = self.name();
        let reuses_urls = self.random.bool();
        for &pid in pids {
            let old = site.address(pid);
            site.set_address(pid, Address { url: free, ..old });
            free = if reuses_urls { old.url } else { self.name() };
        }
        let file = site.with_real_urls(file);
        for &pid in pids {
            site.restart_with(pid, &file);
        }
        self.reconfigure(site, file);
    }

    /// Gives a cluster its first keys, by restarting all servers with a file that lists them.
    fn add_first_keys(&mut self, site: &mut Site, mut file: Servers) {
        if site.cluster.servers.values().any(|server| server.key.is_some()) {
            return;
        }
        for pid in site.cluster.pids() {
            let address = Address { keys: [Key(self.name())].into(), ..site.address(pid) };
            file.insert(pid, address.clone());
            site.set_address(pid, address);
        }
        for pid in file.keys() {
            site.restart_with(*pid, &file);
        }
    }

    /// Does the next step of a rotation: list a second key, use it, drop the first one. Sometimes
    /// skips a step.
    fn rotate_key(&mut self, site: &mut Site, pid: Pid, mut file: Servers) {
        let rotating = file.iter().find(|(_, address)| address.keys.len() > 1);
        let pid = rotating.map_or(pid, |(pid, _)| *pid);
        let Some(Address { keys, .. }) = file.get_mut(&pid).filter(|own| !own.keys.is_empty())
        else {
            return;
        };
        let server = site.cluster.server(pid);
        let is_hasty = self.random.u8(..6) == 0;
        let is_first_step = keys.len() == 1;
        if is_first_step {
            keys.insert(Key(self.name()));
        }
        if is_hasty || server.key.as_ref() == keys.last() {
            keys.pop_first();
        } else if !is_first_step {
            server.key = keys.last().cloned();
            return site.restart_with(pid, &file);
        }
        self.reconfigure(site, file);
    }

    fn restart_all(&mut self, Site { cluster, .. }: &mut Site) {
        for pid in cluster.pids() {
            cluster.shutdown(pid);
            cluster.run_until(Duration::from_secs(1), |cluster| cluster.process(pid).is_none());
            cluster.supervise(pid);
            cluster.run(Duration::from_millis(self.random.u64(..200)));
        }
    }

    /// Corrupts any file. Only corruption that looks unwritten may go unnoticed, and only until a
    /// note records the write. It then counts as a rollback.
    fn corrupt(&mut self, site: &mut Site, pid: Pid) {
        let Some(member) = site.checks.borrow().members.at(pid) else { return };
        let process = site.cluster.server(pid).process.as_mut().filter(|_| self.random.bool());
        let is_noted =
            process.is_some_and(|process| matches!(process.parts.maintenance.run(), Ok(false)));
        site.cluster.kill(pid);
        site.cluster.cut_power(pid);
        let disk = site.cluster.disk(pid).copy();
        let Some(before) = recover(&disk.copy(), member) else { return };
        check_read_error(&disk, pid, &mut self.random);
        check_wrong_owner(&disk, pid);
        let corruption = corrupt_a_file(&disk, &mut self.random);
        match recover(&disk.copy(), member) {
            None => site.checks.borrow_mut().members.handle_loss(pid),
            Some(after) if after == before => {}
            Some(after) => {
                let precedes_note = !is_noted || after.snapshot != before.snapshot;
                assert!(
                    corruption.can_look_unwritten() && precedes_note,
                    "{corruption:?} goes unnoticed"
                );
                return site.roll_back(pid, member, disk);
            }
        }
        site.cluster.replace_disk(pid, disk);
        site.checks.borrow_mut().members.handle_corruption(&site.cluster, pid);
        // The operator backs up the corrupt directory, to rescue its intact entries.
        if self.random.u8(..4) == 0 {
            self.archive.back_up(site, pid);
        }
    }

    /// Copies all directories, and restores an earlier copy of one.
    fn roll_back(&mut self, site: &mut Site, pid: Pid) {
        let copies: Vec<_> = self.old_directories.iter().filter(|(of, ..)| *of == pid).collect();
        if let Some((_, member, disk)) = self.random.choice(copies).filter(|_| site.can_lose(pid)) {
            site.roll_back(pid, *member, disk.copy());
        }
        for (pid, raft) in site.cluster.rafts().filter(|(_, raft)| raft.durable() > Index(0)) {
            self.old_directories.push((pid, raft.id(), site.cluster.disk(pid).copy()));
        }
    }

    /// Returns a new url or key. It sorts behind all earlier ones.
    fn name(&mut self) -> String {
        self.names += 1;
        format!("n{:04}", self.names)
    }
}

fn select(file: Servers, keeps: impl Fn(Pid) -> bool) -> Servers {
    file.into_iter().filter(|(pid, _)| keeps(*pid)).collect()
}

fn with_other_role(mut file: Servers, pid: Pid) -> Servers {
    if let Some(address) = file.get_mut(&pid) {
        address.suffrage = match address.suffrage {
            Suffrage::Voter => Suffrage::Learner,
            Suffrage::Learner => Suffrage::Voter,
        };
    }
    file
}

/// Lets a thief try to evict a member with each key that the member knows as revoked, also through
/// other servers.
fn use_revoked_keys(Site { cluster, .. }: &mut Site, to: Pid, current: &Membership) {
    let Some(raft) = cluster.raft(to).filter(|raft| raft.durable() >= raft.commit()) else {
        return;
    };
    let known = Arc::clone(raft.log().membership_at(raft.commit()));
    let to_member = Some(raft.id());
    for pid in cluster.pids() {
        let packet = Packet {
            cluster: Some(current.cluster),
            from: PeerIdentity { pid, member: current.member_at(pid).unwrap_or(MemberId(0)) },
            to,
            to_member,
            clock: ClockReading::default(),
            applied: Index(0),
            progress: Index(0),
            fitness: Fitness::Fit { priority: 0 },
            unlinked: Vec::new(),
            relays: Vec::new(),
            relayed_keys: Vec::new(),
            content: Content::Evict(Eviction::Removed),
        };
        for key in &known.revoked {
            for relay in cluster.pids() {
                cluster.inject_with_key(pid, Some(key.clone()), relay, packet.encode());
                // A relay that is behind would forward the packet like this.
                let relayed_keys = vec![key.clone()];
                let forwarded = Packet { relays: vec![relay], relayed_keys, ..packet.clone() };
                cluster.inject(relay, to, forwarded.encode());
            }
        }
    }
}
