//! Restores next to a working cluster, and restores without the state.
//!
//! These scenarios create clusters of their own, since the other checks assume that only one
//! cluster runs.

use std::cell::RefCell;
use std::rc::Rc;

use super::history::History;
use super::*;
use crate::backup::{RestoreOptions, RestoreTime};
use crate::machine::Entry;
use crate::tests::journal::Command;

/// A stray server must answer no stale read, and must admit no server while it reaches the real
/// cluster.
pub(super) fn restore_next_to_a_cluster(limits: RequestLimits, random: &mut Rng) {
    let record = Record::default();
    let mut cluster = three_or_more_servers(random, &record, limits);
    let history = Rc::<RefCell<History>>::default();
    let mut pids = cluster.pids();
    random.shuffle(&mut pids);
    let stray = pids[0];
    let real = &pids[1..];

    let ticket = history.borrow_mut().propose(&mut cluster, real[0], 0);
    cluster.wait(ticket).unwrap();
    history.borrow_mut().check(&cluster, real[0]);
    let backup = back_up(&mut cluster, real[0]);
    if random.bool() {
        // The operator abandons the restore on the stray server, and begins again without it.
        for &pid in &pids {
            cluster.wipe(pid);
        }
        cluster.restore(real[0], &backup).unwrap();
        for &pid in real {
            cluster.start(pid);
        }
    }
    await_voters(&mut cluster, real);
    trace(&cluster, format_args!("operator: restores a stray backup on {stray}"));
    cluster.wipe(stray);
    cluster.restore(stray, &backup).unwrap();
    cluster.start(stray);

    let shared = Rc::clone(&history);
    cluster.observer = Some(Box::new(move |cluster, pid, _| {
        shared.borrow_mut().check(cluster, pid);
        let members = &cluster.raft(pid).unwrap().log().membership().members;
        assert!(
            pid != stray || members.len() == 1,
            "a server has joined a stray restore: {cluster:#?}"
        );
    }));
    // The last server keeps its data, and keeps running.
    let victims = &pids[..pids.len() - 1];
    cluster.network.unreliability = random.f64() * 0.1;
    for _ in 0..12 {
        for &pid in &pids {
            history.borrow_mut().propose(&mut cluster, pid, 0);
            history.borrow_mut().read(&mut cluster, pid);
        }
        disturb(&mut cluster, stray, *random.choice(victims).unwrap(), random);
        cluster.run(Duration::from_millis(random.u64(..1_000)));
    }
    let is_blocked =
        |cluster: &Journals| cluster.problem_kind(stray) == Some(ConditionKind::ForeignCluster);
    let limit = cluster.settings.election_timeouts(20);
    assert!(cluster.run_until(limit, is_blocked), "the stray server does not say what is wrong");
}

/// Wipes a member of the real cluster, or restarts or isolates the stray server.
fn disturb(cluster: &mut Journals, stray: Pid, victim: Pid, random: &mut Rng) {
    if victim != stray {
        if random.u8(..4) == 0 {
            cluster.wipe(victim);
        }
    } else if random.bool() {
        cluster.cut_power(stray);
    } else {
        for other in cluster.pids() {
            cluster.cut(stray, other);
            cluster.cut(other, stray);
        }
        cluster.run(cluster.settings.election_timeouts(random.u32(..8)));
        cluster.repair();
    }
    cluster.start(victim);
}

/// The new cluster must continue above the index and the time of the old one.
pub(super) fn restore_without_state(limits: RequestLimits, random: &mut Rng) {
    let record = Record::default();
    let mut old = three_or_more_servers(random, &record, limits);
    let old_entry = append(&mut old, Pid::new(1), &record);
    let backup = back_up(&mut old, Pid::new(1));
    record.lock().clear();

    let mut cluster = three_or_more_servers(random, &record, limits);
    let mut pids = cluster.pids();
    random.shuffle(&mut pids);
    let first = pids[0];
    for &pid in &pids {
        cluster.wipe(pid);
    }
    let options = RestoreOptions::new().without_state().time(RestoreTime::Keep);
    cluster.prepare_restore(first, &backup, options).unwrap().commit().unwrap();
    for &pid in &pids {
        cluster.start(pid);
    }
    await_voters(&mut cluster, &pids);
    let new_entry = append(&mut cluster, first, &record);
    assert!(new_entry.index > old_entry.index && new_entry.time >= old_entry.time);
}

pub(super) fn three_or_more_servers(
    random: &mut Rng,
    record: &Record,
    limits: RequestLimits,
) -> Journals {
    let mut files = std::iter::repeat_with(|| random_file(random));
    let file = files.find(|file| file.len() >= 3 && listed_voters(file).count() == file.len());
    random_cluster(&file.unwrap(), limits, record, random)
}

/// Waits until these servers are voters, and know it.
pub(super) fn await_voters(cluster: &mut Journals, pids: &[Pid]) {
    let are_voters = |cluster: &Journals| {
        let mut rafts = pids.iter().map(|pid| cluster.raft(*pid).unwrap());
        rafts.all(|raft| raft.committed_membership().is_voter(raft.id()))
    };
    assert!(cluster.run_until(Duration::from_secs(60), are_voters), "{cluster:#?}");
}

/// Takes a backup. A slow network may need several attempts.
fn back_up(cluster: &mut Journals, pid: Pid) -> Vec<u8> {
    (0..20).find_map(|_| cluster.backup(pid).ok()).unwrap()
}

/// Proposes a command, and returns its entry.
fn append(cluster: &mut Journals, pid: Pid, record: &Record) -> Entry {
    let ticket = cluster.propose(pid, Command::Append(0, bytes::Bytes::new()));
    cluster.wait(ticket).unwrap();
    record.lock().values().next_back().unwrap().clone()
}
