//! Snapshots that rot. In the end, each server must be able to start again.

use std::sync::Arc;

use super::*;
use crate::id::SessionId;
use crate::machine::{Applier, SharedMachine, StateMachine, StoredSnapshot};
use crate::storage::{self, Opened, Owner, SimulatedDisk};
use crate::tests::journal;

/// For how many election timeouts a server may take to notice corruption. The scrub waits behind
/// slow snapshots.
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

/// Flips a bit in the next snapshot that a server receives. The server must notice that before it
/// uses the file.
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

/// Checks that each member without a problem would start again after a power cut. That includes all
/// healthy ones.
pub(super) fn check_restarts(site: &Site) {
    let Some(membership) = site.membership() else { return };
    for (pid, raft) in site.cluster.rafts() {
        let has_problem = site.cluster.problem(pid).is_some();
        if membership.members.contains_key(&raft.id()) && !has_problem {
            check_restart(&site.cluster, pid, &site.record);
        }
    }
}

/// Rebuilds the state from the synced part of a directory, and compares it with that of the running
/// server.
fn check_restart(cluster: &Journals, pid: Pid, record: &Record) {
    let raft = cluster.raft(pid).unwrap();
    let member = raft.id();
    let owner = Owner { pid, cluster_name: None, new_member: member, listed_servers: 1 };
    let files = cluster.disk(pid).durable_copy().start_process();
    let opened = storage::open(files, &owner);
    let Opened { snapshots, recovered, .. } =
        opened.unwrap_or_else(|error| panic!("server {pid} would not start: {error}"));

    let machine = Arc::new(SharedMachine::new(Journal::<1>::factory(record)()));
    let session = SessionId { member, nonce: 0 };
    let mut applier = Applier::new(
        Arc::clone(&machine) as _,
        Journal::<1>::VERSION,
        session,
        0,
        cluster.settings.requests,
    );
    if let Some(id) = recovered.snapshot {
        applier.load_snapshot(StoredSnapshot::open(&snapshots, id).unwrap()).unwrap();
    }
    // Later entries on the disk may be uncommitted, and wait for their replacement.
    let last = raft.commit().min(raft.durable());
    let mut entries = recovered.entries;
    entries.retain(|entry| entry.id.index <= last);
    applier.apply(&entries).unwrap();
    assert!(applier.applied().index >= last, "server {pid} would lose entry {last}");

    let restarted = machine.read(Duration::MAX, |journal| journal.content().ids.clone()).unwrap();
    let running = journal::read(cluster, pid, |content| content.ids.clone());
    // Either one may be ahead, since the disk and the state machine work at the same time.
    let is_same = restarted.starts_with(&running) || running.starts_with(&restarted);
    assert!(is_same, "server {pid} would start with another state");
}
