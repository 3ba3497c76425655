//! Corruption of any file makes the server a new member.

use super::*;
use crate::storage::error::Corruption;
use crate::storage::files::SECTOR;
use crate::storage::log::segment::START;

/// Checks all consequences of corruption, and returns the corruption that was found.
fn check_corruption(disk: &SimulatedDisk) -> Corruption {
    let changes = disk.changes();
    let files = contents(disk, &FIRST.to_string());
    let readable = inspect(disk.start_process()).unwrap().recovered;
    let alone = open(disk.start_process(), &Owner { listed_servers: 1, ..owner(1) });
    assert!(matches!(alone, Err(OpenError::OnlyCopy(_))));
    assert_eq!(disk.changes(), changes);

    let found = restart(disk);
    assert!(found.member != FIRST && found.is_join_only && found.entries.is_empty());
    assert_eq!(found.state, HardState::default());
    assert_eq!(found.snapshot, None);
    assert_eq!(found.corruption, readable.corruption);
    disk.cut_power(|_| false);
    assert_eq!(restart(disk), Recovered { corruption: None, ..found });
    assert!(contents(disk, &FIRST.to_string()) == files, "the old files have changed");
    assert_eq!(inspect(disk.start_process()).unwrap().recovered.entries, readable.entries);
    found.corruption.unwrap()
}

/// Returns a server that wrote three batches with one entry each, and recorded none in a note.
fn with_three_batches() -> (SimulatedDisk, Server) {
    let (disk, mut server) = Server::new(1024);
    for index in 1..=3 {
        server.write(&entries(1, [index])).unwrap();
    }
    (disk, server)
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_log_that_is_changed_or_cut_at_any_byte_is_corrupt_without_a_note() {
    let (intact, _) = with_three_batches();
    let batches = batches(&intact, 1);
    assert_eq!(batches.len(), 4);
    let flip: fn(&mut Vec<u8>, usize) = |content, byte| content[byte] ^= 1;
    for BatchInfo { header, range, .. } in batches {
        let offset = if header.number == 0 { 0 } else { range.start as u64 };
        for byte in range {
            for corrupt in [Vec::truncate, flip] {
                let (disk, _) = with_three_batches();
                disk.corrupt(&segment(1), |content| corrupt(content, byte));
                let readable = inspect(disk.start_process()).unwrap().recovered.entries;
                assert_eq!(readable, entries(1, 1..header.number));
                assert_eq!(check_corruption(&disk), Corruption { path: segment(1).into(), offset });
            }
        }
    }
}

/// The commands differ in length, so the last batch begins and ends at each possible place of a
/// sector.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn zeros_in_a_command_do_not_hide_a_flipped_bit() {
    for length in 0..SECTOR {
        let (intact, mut server) = Server::new(4096);
        server.write(&[entry_with(1, vec![1; length])]).unwrap();
        server.write(&[entry_with(2, vec![0; 2 * SECTOR + length / 2])]).unwrap();
        let last = batches(&intact, 1).pop().unwrap().range;
        let edges = (last.start..last.start + 20).chain(last.end - 20..last.end);
        for byte in edges.chain(last.step_by(100)) {
            let disk = intact.copy();
            // This clears the lowest bit that is set, which comes closest to a part of zeros.
            disk.corrupt(&segment(1), |content| {
                content[byte] ^= 1 << (content[byte].trailing_zeros() % 8);
            });
            let found = inspect(disk.start_process()).unwrap().recovered;
            assert!(found.corruption.is_some(), "length {length}, byte {byte}");
        }
    }
}

#[test]
fn a_lost_sector_of_the_last_batch_is_corruption_only_after_its_note() {
    let (disk, mut server) = Server::new(4096);
    server.write(&entries(1, 1..9)).unwrap();
    let without_note = disk.copy();
    server.run_maintenance().unwrap();
    for disk in [&disk, &without_note] {
        disk.corrupt(&segment(1), |content| content[SECTOR..2 * SECTOR].fill(0));
    }
    check_corruption(&disk);
    assert_eq!(Expected::from(restart(&without_note)), Expected::default());
}

#[test]
fn a_lost_sector_is_corruption_if_a_later_batch_was_begun() {
    for lost in 0..3 {
        let (disk, mut server) = Server::new(4096);
        server.write(&[entry_with(1, vec![1; 2 * SECTOR])]).unwrap();
        server.write(&[entry_with(2, vec![1; 2 * SECTOR])]).unwrap();
        let first = batches(&disk, 1)[1].range.start.max(lost * SECTOR);
        // Sector 2 also contains the header of the later batch.
        disk.corrupt(&segment(1), |content| content[first..(lost + 1) * SECTOR].fill(0));
        check_corruption(&disk);
    }
}

#[test]
fn a_segment_that_is_cut_behind_its_last_batch_is_corrupt() {
    let (intact, _) = with_three_batches();
    let end = batches(&intact, 1)[3].range.end;
    for (number, size) in [(1, end), (1, 1023), (2, START as usize), (2, 0)] {
        let (disk, mut server) = with_three_batches();
        server.run_maintenance().unwrap();
        disk.corrupt(&segment(number), |content| content.truncate(size));
        assert_eq!(check_corruption(&disk).path.to_str().unwrap(), segment(number));
    }
}

#[test]
fn a_flipped_bit_in_the_first_batch_of_a_segment_is_corruption() {
    let (disk, mut server) = with_three_batches();
    server.write(&entries(1, 4..7)).unwrap();
    disk.corrupt(&segment(2), |content| content[200] ^= 1);
    assert_eq!(check_corruption(&disk), Corruption { path: segment(2).into(), offset: START });
}

#[test]
fn a_start_notes_the_last_batch() {
    let (disk, _) = with_three_batches();
    restart(&disk);
    let last = batches(&disk, 1)[3].range.clone();
    disk.corrupt(&segment(1), |content| content[last.clone()].fill(0));
    check_corruption(&disk);
}

#[test]
fn any_flipped_bit_of_the_identity_is_corruption() {
    let (intact, _) = with_three_batches();
    let size = intact.content("identity").unwrap().len();
    for bit in 0..8 * size {
        let (disk, _) = with_three_batches();
        disk.corrupt("identity", |content| content[bit / 8] ^= 1 << (bit % 8));
        let found = inspect(disk.start_process()).unwrap();
        assert_eq!(found.pid, None);
        assert_eq!(found.recovered.entries.len(), 3);
        assert_eq!(check_corruption(&disk).path.to_str(), Some("identity"));
    }
}

#[test]
fn a_missing_truncated_or_zeroed_file_is_corruption() {
    let corruptions: [fn(&SimulatedDisk, &str); 3] = [
        SimulatedDisk::remove,
        |disk, name| disk.corrupt(name, |content| content.truncate(content.len() / 10)),
        |disk, name| disk.corrupt(name, |content| content.fill(0)),
    ];
    let others = [Name::Notes.of(FIRST), Name::Snapshot(at(1, 2)).of(FIRST), "identity".into()];
    for name in (1..=4).map(segment).chain(others) {
        for corrupt in corruptions {
            println!("{name}");
            let (disk, _) = Server::with_data();
            corrupt(&disk, &name);
            check_corruption(&disk);
        }
    }
}

#[test]
fn a_missing_log_is_corruption_before_the_first_note() {
    let (disk, mut server) = Server::new(1024);
    server.do_action(&Action::Write(Some(voted(2, 3)), vec![])).unwrap();
    disk.remove(&segment(1));
    check_corruption(&disk);
}

#[test]
fn a_missing_installed_snapshot_is_corruption_and_leaves_the_old_log_readable() {
    for later in [vec![], entries(2, [10])] {
        let (disk, mut server) = with_three_batches();
        server.do_action(&Action::Receive(at(2, 9))).unwrap();
        server.write(&later).unwrap();
        server.maintenance.write_note().unwrap();
        disk.remove(&Name::Snapshot(at(2, 9)).of(FIRST));
        let found = inspect(disk.start_process()).unwrap();
        assert_eq!(found.pid, Some(PID));
        assert_eq!(found.recovered.entries, entries(1, 1..=3));
        assert_eq!(check_corruption(&disk).path.extension().unwrap(), "snapshot");
    }
}

#[test]
fn a_segment_from_a_clone_of_the_server_is_corruption() {
    let (disk, mut server) = Server::new(1024);
    let clone = disk.copy();
    let (mut cloned_server, _) = Server::start(&clone).unwrap();
    cloned_server.write(&entries(1, [1])).unwrap();
    server.write(&entries(2, [1])).unwrap();
    server.run_maintenance().unwrap();
    disk.put(&segment(1), &clone.content(&segment(1)).unwrap());
    check_corruption(&disk);
}

#[test]
fn a_missing_segment_is_corruption_although_the_indexes_have_no_gap() {
    let (disk, mut server) = Server::new(256);
    for batch in [entries(1, 1..8), entries(2, 2..8), entries(2, 8..16)] {
        server.write(&batch).unwrap();
    }
    disk.remove(&segment(3));
    check_corruption(&disk);
}
