//! Snapshots and databases that rot. In the end, each server must be able to start again.

use std::sync::Arc;

use super::*;
use crate::consensus::Raft;
use crate::data_directory;
use crate::id::SessionId;
use crate::machine::{Applier, Host, Machine, StoredSnapshot};
use crate::storage::{Opened, Owner, SimulatedDisk};
use crate::tests::journal::{self, Content, DiskJournal};

/// For how many election timeouts a server may take to notice corruption. The scrub waits behind slow snapshots.
const LIMIT: u32 = 240;

/// Corrupts the snapshot of a running server, which must replace it or report a problem.
///
/// Corruption that the server cannot repair is undone. At the next start, it would cost a member.
pub(super) fn rot_snapshot(site: &mut Site, pid: Pid, random: &mut Rng) {
    let disk = site.cluster.disk(pid).clone();
    let member = site.cluster.raft(pid).unwrap().id().to_string();
    let is_own = |name: &String| name.starts_with(&member) && name.ends_with(".snapshot");
    let Some(name) = disk.names().into_iter().rfind(is_own) else { return };
    if site.cluster.status(pid).unwrap().snapshot.0 == 0 {
        return;
    }
    trace(&site.cluster, format_args!("operator: corrupts {name} of {pid}"));
    let place = random.usize(..disk.content(&name).unwrap().len());
    let flip = |file: &mut Vec<u8>| file[place] ^= 1;
    // A full disk, or a lack of file descriptors, would delay the server for good.
    site.cluster.repair_disk(pid);
    site.checks.borrow_mut().rotten = Some(pid);
    disk.corrupt(&name, flip);
    let rotten = disk.content(&name);
    let mut has_problem = false;
    for _ in 0..LIMIT {
        site.cluster.run(site.cluster.settings.election_timeouts(1));
        let Some(status) = site.cluster.status(pid) else { break };
        has_problem = status.problem().is_some();
        if disk.content(&name) != rotten || has_problem && is_failing(&site.cluster, pid) {
            break;
        }
    }
    if disk.content(&name) == rotten {
        assert!(has_problem || site.cluster.process(pid).is_none(), "{name} rots unnoticed");
        disk.corrupt(&name, flip);
    }
    site.checks.borrow_mut().rotten = None;
}

/// Corrupts the database of a running server. The history checks that it gives no wrong answer.
pub(super) fn rot_database(site: &mut Site, pid: Pid, random: &mut Rng) {
    let disk = site.cluster.disk(pid).clone();
    let id = site.cluster.raft(pid).unwrap().id();
    let member = id.to_string();
    let is_own = |name: &String| name.starts_with(&member) && name.ends_with(".database");
    let Some(name) = disk.names().into_iter().rfind(is_own) else { return };
    let corruption = match random.u8(..3) {
        0 => Corruption::FlippedBit,
        1 => Corruption::UnreadableSector,
        _ => {
            let old = disk.content(&name).unwrap();
            site.cluster.request_snapshot(pid);
            site.cluster.run(Duration::from_millis(random.u64(..500)));
            Corruption::OldBlocks(old)
        }
    };
    if site.cluster.raft(pid).map(Raft::id) != Some(id) || disk.content(&name).is_none() {
        return;
    }
    // The checks learn of a new member at its first turn. Until then, they would count its predecessor as lost.
    let is_known = site.checks.borrow().members.at(pid) == Some(id);
    let is_listed = site.membership().is_some_and(|it| {
        it.members.contains_key(&id) || it.joining().any(|joining| joining == pid)
    });
    let can_lose = site.can_lose(pid) && site.can_lose_after_requested_changes(pid);
    if !is_known || !is_listed || !can_lose {
        return;
    }
    trace(&site.cluster, format_args!("operator: corrupts {name} of {pid}"));
    site.checks.borrow_mut().members.handle_loss(pid);
    match corruption {
        Corruption::FlippedBit => flip_written_bit(&disk, &name, random),
        Corruption::UnreadableSector => {
            if let Some(place) = choose_written_byte(&disk, &name, random) {
                disk.make_unreadable(&name, place);
            }
        }
        Corruption::OldBlocks(old) => lose_writes(&disk, &name, &old, random),
    }
}

enum Corruption {
    FlippedBit,
    /// btrfs turns a flipped bit into that.
    UnreadableSector,
    /// The disk silently lost writes, and the file is back to this content.
    OldBlocks(Vec<u8>),
}

/// Gives some blocks their old content, including blocks with checksums. The root stays, since an old one is a rollback.
fn lose_writes(disk: &SimulatedDisk, name: &str, old: &[u8], random: &mut Rng) {
    const BLOCK: usize = 4096;
    const AFTER_ROOT: usize = 2 * BLOCK;
    let share = random.choice([0.1, 0.5, 1.0]).unwrap();
    let offsets = (AFTER_ROOT..old.len()).step_by(BLOCK);
    let lost: Vec<usize> = offsets.filter(|_| random.f64() < share).collect();
    disk.corrupt(name, |file| {
        for &offset in &lost {
            if let Some(block) = file.get_mut(offset..offset + BLOCK) {
                block.copy_from_slice(&old[offset..offset + BLOCK]);
            }
        }
    });
}

/// Flips a bit in the next snapshot that a server receives. The server must notice that before it uses the file.
pub(super) fn rot_transfer(site: &mut Site, pid: Pid, random: &mut Rng) {
    let cluster = &mut site.cluster;
    let sent = cluster.network.snapshot_bytes;
    let incoming = |cluster: &Journals| {
        cluster.disk(pid).names().into_iter().find(|name| name.ends_with(".incoming"))
    };
    let has_data = |cluster: &Journals| {
        cluster.network.snapshot_bytes > sent
            && incoming(cluster)
                .is_some_and(|name| cluster.disk(pid).content(&name) != Some(Vec::new()))
    };
    if cluster.run_until(cluster.settings.election_timeouts(8), has_data) {
        trace(cluster, format_args!("operator: corrupts the transfer to {pid}"));
        flip_written_bit(cluster.disk(pid), &incoming(cluster).unwrap(), random);
    }
}

fn choose_written_byte(disk: &SimulatedDisk, name: &str, random: &mut Rng) -> Option<usize> {
    let content = disk.content(name).unwrap();
    let written: Vec<usize> =
        (0..content.len()).step_by(61).filter(|at| content[*at] != 0).collect();
    random.choice(written)
}

fn flip_written_bit(disk: &SimulatedDisk, name: &str, random: &mut Rng) {
    let Some(place) = choose_written_byte(disk, name, random) else { return };
    disk.corrupt(name, |file| {
        // The synced copy is shorter if the file just grew.
        if let Some(byte) = file.get_mut(place) {
            *byte ^= 1;
        }
    });
}

fn is_failing(cluster: &Journals, pid: Pid) -> bool {
    cluster.status(pid).unwrap().has(ConditionKind::SnapshotFailed)
}

/// Checks that each member without a problem would start again after a power cut. That includes all healthy ones.
pub(super) fn check_restarts(site: &Site) {
    let record = &site.record;
    let Some(membership) = site.membership() else { return };
    for (pid, raft) in site.cluster.rafts() {
        let has_problem = site.cluster.problem(pid).is_some();
        let may_be_corrupt =
            site.checks.borrow().may_have_latent_corruption(&site.cluster, raft.id());
        if !membership.members.contains_key(&raft.id()) || has_problem || may_be_corrupt {
            continue;
        }
        match site.cluster.machine_kind() {
            MachineKind::InMemory => {
                let machine = Journal::<1>::factory(record)();
                check_restart(&site.cluster, pid, machine, |journal| journal.content().ids.clone());
            }
            MachineKind::OnDisk => {
                let machine = DiskJournal::<1>::factory(record)();
                check_restart(&site.cluster, pid, machine, |tx| {
                    Content::from_database(tx).unwrap().ids
                });
            }
        }
    }
}

/// Rebuilds the state from the synced part of a directory, and compares it with that of the running server.
fn check_restart<M: Machine>(
    cluster: &Journals,
    pid: Pid,
    machine: M,
    ids: fn(&M::View) -> Vec<u64>,
) {
    let raft = cluster.raft(pid).unwrap();
    let member = raft.id();
    let owner = Owner {
        pid,
        machine: M::Host::KIND,
        cluster_name: None,
        new_member: member,
        listed_servers: 1,
    };
    let files = cluster.disk(pid).durable_copy().start_process();
    let opened = data_directory::open(files, &owner);
    let Opened { snapshots, recovered, .. } =
        opened.unwrap_or_else(|error| panic!("server {pid} would not start: {error}"));

    let reserve_bytes = cluster.settings.database_reserve_bytes;
    let machine = Arc::new(M::Host::open(machine, &snapshots, reserve_bytes).unwrap());
    let session = SessionId { member, nonce: 0 };
    let mut applier =
        Applier::new(Arc::clone(&machine) as _, session, 0, cluster.settings.requests);
    if let Some(id) = recovered.snapshot {
        applier.load_snapshot(StoredSnapshot::open(&snapshots, id).unwrap()).unwrap();
    }
    // Later entries on the disk may be uncommitted, and wait for their replacement.
    let last = raft.commit().min(raft.durable());
    let mut entries = recovered.entries;
    entries.retain(|entry| entry.id.index <= last);
    applier.apply(&entries).unwrap();
    assert!(applier.applied().index >= last, "server {pid} would lose entry {last}");

    let restarted = machine.read(Duration::MAX, ids).unwrap();
    let Some(running) = journal::read(cluster, pid, |content| content.ids.clone()) else { return };
    // Either one may be ahead, since the disk and the state machine work at the same time.
    let is_same = restarted.starts_with(&running) || running.starts_with(&restarted);
    assert!(is_same, "server {pid} would start with another state");
}
