//! After a crash at any moment, a server finds everything that was synced.

use super::*;
use crate::entry::CommandBatch;
use crate::storage::DiskFault;

/// Small, so that most actions begin a new segment.
const SEGMENT: u64 = 1024;

/// Everything that a server does to its disk.
fn actions() -> Vec<Action> {
    let write = |state, entries| Action::Write(state, entries);
    vec![
        write(Some(voted(1, 2)), vec![]),
        write(None, entries(1, 1..8)),
        write(Some(voted(2, 3)), entries(2, 5..7)),
        write(None, entries(2, 7..12)),
        Action::Create(at(2, 9)),
        // The entries replace each other within a batch.
        write(None, [entries(2, 12..16), entries(3, 14..18)].concat()),
        // The log contains this entry.
        Action::Receive(at(3, 15)),
        write(None, entries(3, 18..24)),
        // The log contains a different entry there.
        Action::Receive(at(4, 20)),
        write(Some(voted(4, 1)), entries(4, 21..30)),
        // The log ends before.
        Action::Receive(at(4, 40)),
        write(None, entries(4, 41..50)),
        Action::Create(at(4, 49)),
    ]
}

/// Starts a server, lets it work until it fails, and returns the states that it may find
/// afterwards.
fn work(disk: &SimulatedDisk, actions: &[Action]) -> Vec<Expected> {
    work_and(disk, actions, Server::run_maintenance)
}

fn work_without_maintenance(disk: &SimulatedDisk, actions: &[Action]) -> Vec<Expected> {
    work_and(disk, actions, |_| Ok(()))
}

fn work_and(
    disk: &SimulatedDisk,
    actions: &[Action],
    after_each: fn(&mut Server) -> Result<(), WriteError>,
) -> Vec<Expected> {
    let mut expected = Expected::default();
    let Ok((mut server, _)) = Server::start(disk) else { return vec![expected] };
    for action in actions {
        let next = expected.after(action);
        if server.do_action(action).is_err() {
            return vec![expected, next];
        }
        expected = next;
        if after_each(&mut server).is_err() {
            break;
        }
    }
    vec![expected]
}

/// Checks what a server finds. Everything that it finds must be on the disk, and it must be able to
/// go on.
pub(super) fn check_restart(disk: &SimulatedDisk, expected: &[Expected]) {
    let (_, found) = Server::start(disk).unwrap();
    let found = Expected::from(found);
    assert!(expected.contains(&found), "expected one of {expected:#?}, found {found:#?}");
    disk.cut_power(|_| false);
    let (mut server, again) = Server::start(disk).unwrap();
    assert_eq!(Expected::from(again), found, "after a power cut");
    let last = found.last();
    let action = Action::Write(None, entries(9, last.index.0 + 1..last.index.0 + 9));
    server.do_action(&action).unwrap();
    disk.cut_power(|_| false);
    let (_, again) = Server::start(disk).unwrap();
    assert_eq!(Expected::from(again), found.after(&action), "after a further write");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_crash_at_any_operation_loses_nothing() {
    let disk = SimulatedDisk::new(SEGMENT);
    let complete = work(&disk, &actions());
    let changes = disk.changes();
    assert!(changes > 100, "only {changes} operations");
    check_restart(&disk, &complete);
    for change in 0..changes {
        for fault in [DiskFault::Crash, DiskFault::Error] {
            for power_cut in POWER_CUTS {
                let disk = SimulatedDisk::new(SEGMENT);
                disk.inject(change, fault);
                let expected = work(&disk, &actions());
                if let Some(survives) = power_cut {
                    disk.cut_power(survives);
                }
                println!("{fault:?} at operation {change}, then {power_cut:?}");
                check_restart(&disk, &expected);
            }
        }
    }
}

#[test]
fn any_operation_can_be_retried_after_a_full_disk() {
    let disk = SimulatedDisk::new(SEGMENT);
    let expected = work(&disk, &actions());
    let (started, _) = Server::new(SEGMENT);
    for change in started.changes()..disk.changes() {
        println!("full at operation {change}");
        let (disk, mut server) = Server::new(SEGMENT);
        disk.inject(change, DiskFault::Full);
        for action in actions() {
            if server.do_action(&action).is_err() {
                server.do_action(&action).unwrap();
            }
            assert!(!matches!(server.run_maintenance(), Err(WriteError::Failed(_))));
        }
        disk.cut_power(|_| false);
        check_restart(&disk, &expected);
    }
}

#[test]
fn a_crash_during_a_restart_loses_nothing() {
    // The last write begins the only segment that the log needs after the snapshot.
    let small = vec![
        Action::Write(Some(voted(1, 2)), entries(1, 1..5)),
        Action::Create(at(1, 4)),
        Action::Write(None, entries(1, 5..12)),
    ];
    for actions in [small, actions()[..10].to_vec()] {
        let disk = SimulatedDisk::new(SEGMENT);
        let (mut server, _) = Server::start(&disk).unwrap();
        for action in &actions {
            server.do_action(action).unwrap();
        }
        let last_sync = disk.changes() - 1;
        let worked = || {
            let disk = SimulatedDisk::new(SEGMENT);
            disk.inject(last_sync, DiskFault::Crash);
            let expected = work_without_maintenance(&disk, &actions);
            (disk, expected)
        };
        let (disk, _) = worked();
        let first = disk.changes();
        Server::start(&disk).unwrap();
        for change in first..disk.changes() {
            for power_cut in POWER_CUTS {
                let (disk, expected) = worked();
                disk.inject(change, DiskFault::Crash);
                assert!(Server::start(&disk).is_err());
                if let Some(survives) = power_cut {
                    disk.cut_power(survives);
                }
                println!("crash at operation {change}, then {power_cut:?}");
                check_restart(&disk, &expected);
            }
        }
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn random_work_with_random_crashes_loses_nothing() {
    for seed in 0..2_000 {
        println!("seed {seed}");
        random_work(&mut fastrand::Rng::with_seed(seed));
    }
}

fn random_work(random: &mut fastrand::Rng) {
    let disk = SimulatedDisk::new(1 << random.u64(9..14));
    let mut possible = vec![Expected::default()];
    let mut term = 1;
    for _ in 0..random.usize(1..6) {
        for fault in [DiskFault::Crash, DiskFault::Error, DiskFault::Full] {
            disk.inject(disk.changes() + random.u64(0..150), fault);
        }
        if let Ok((mut server, found)) = Server::start(&disk) {
            let mut expected = Expected::from(found);
            assert!(possible.contains(&expected), "{possible:#?}, found {expected:#?}");
            possible = vec![expected.clone()];
            for _ in 0..random.usize(1..20) {
                let action = random_action(random, &expected, &mut term);
                let next = expected.after(&action);
                possible = vec![expected, next.clone()];
                if server.do_action(&action).is_err() {
                    break;
                }
                possible = vec![next.clone()];
                expected = next;
                if random.bool() && server.maintenance.run().is_err() {
                    break;
                }
            }
        }
        if random.bool() {
            disk.cut_power_at_random(random);
        }
    }
    disk.cancel_faults();
    check_restart(&disk, &possible);
}

/// Returns an action that Raft allows: entries up to the snapshot are committed, and are not
/// replaced.
pub(super) fn random_action(
    random: &mut fastrand::Rng,
    before: &Expected,
    term: &mut u64,
) -> Action {
    let first = before.snapshot.index.0 + 1;
    let end = before.last().index.0 + 1;
    match random.u32(0..10) {
        0 if end > first => Action::Create(random.choice(&before.entries).unwrap().id),
        1 => {
            *term += 1;
            Action::Receive(at(*term, random.u64(first..end + 10)))
        }
        2 => Action::Write(Some(voted(*term, random.u64(..))), vec![]),
        3 => {
            *term += 1;
            let replaced = before.entries.get(random.usize(..=before.entries.len()));
            let begin = replaced.map_or(end, |entry| entry.previous_index().0 + 1);
            Action::Write(Some(voted(*term, 0)), random_entries(random, *term, begin))
        }
        _ => Action::Write(None, random_entries(random, *term, end)),
    }
}

/// Returns entries from an index on. Some of them take several indexes.
fn random_entries(random: &mut fastrand::Rng, term: u64, first: u64) -> Vec<LogEntry> {
    let mut entries = Vec::new();
    let mut last = first - 1;
    for _ in 0..random.u8(1..8) {
        let count = if random.u8(..4) == 0 { 3 } else { 1 };
        last += u64::from(count);
        let mut entry = entry(term, last);
        if let Payload::Command(command) = &mut entry.payload
            && count > 1
        {
            command.body = CommandBatch::of_count(count);
        }
        entries.push(entry);
    }
    entries
}
