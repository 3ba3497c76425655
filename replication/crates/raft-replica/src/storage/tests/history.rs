//! Old segments: which ones stay, and what a follower gets from them.

use super::*;
use crate::entry::Terms;

const ALL_BYTES: usize = usize::MAX;

fn terms(committed: &[LogEntry]) -> Terms {
    let mut terms = Terms::default();
    for entry in committed {
        entry.add_to(&mut terms);
    }
    terms
}

/// Returns a server that wrote the entries 1 to 40 one by one, and took a snapshot of them.
fn compacted() -> (SimulatedDisk, Server) {
    let (disk, mut server) = Server::new(1024);
    server.wal.retain(Retention::EVERYTHING);
    for index in 1..=40 {
        server.write(&[entry(1, index)]).unwrap();
    }
    server.do_action(&Action::Create(at(1, 40))).unwrap();
    server.run_maintenance().unwrap();
    (disk, server)
}

/// Returns the entries up to 40 that a follower gets after an index.
fn read_after(server: &mut Server, index: u64) -> Vec<LogEntry> {
    server.history.read(Index(index), &terms(&entries(1, 1..=40)), ALL_BYTES).unwrap()
}

fn count_segments(disk: &SimulatedDisk) -> usize {
    disk.names().iter().filter(|name| name.ends_with(".log")).count()
}

#[test]
fn the_history_survives_a_restart() {
    let (disk, _) = compacted();
    let Opened { mut maintenance, mut history, .. } =
        open(disk.start_process(), &owner(1)).unwrap();
    while maintenance.run().unwrap() {}
    let committed = entries(1, 1..=40);
    assert_eq!(history.read(Index(3), &terms(&committed), ALL_BYTES).unwrap(), committed[3..]);
}

#[test]
fn each_read_continues_where_the_last_one_has_ended() {
    let (disk, mut server) = compacted();
    let committed = entries(1, 1..=40);
    server.history.read(Index(0), &terms(&committed), 1).unwrap();
    let reads_before = disk.reads();
    for (after, expected) in (1..).zip(committed[1..].chunks(1)) {
        assert_eq!(server.history.read(Index(after), &terms(&committed), 1).unwrap(), expected);
    }
    // Each call reads the frames and contents of two batches. A search would also read a header of
    // each segment.
    let reads = disk.reads() - reads_before;
    assert!(reads < 6 * 40, "{reads} reads");
}

#[test]
fn a_read_continues_after_the_segment_of_the_last_one_is_deleted() {
    let (disk, mut server) = compacted();
    let in_first = batches(&disk, 2)[0].header.last.index;
    let committed = terms(&entries(1, 1..=40));
    server.history.read(in_first - 1, &committed, 1).unwrap();
    disk.remove(&segment(1));
    assert_eq!(read_after(&mut server, in_first.0), entries(1, in_first.0 + 1..=40));
}

#[test]
fn overwritten_entries_are_skipped() {
    let (_, mut server) = Server::new(1024);
    for written in [entries(1, 1..=9), entries(2, 5..=20), entries(3, 8..=9), entries(1, 5..=6)] {
        for entry in written {
            server.write(&[entry]).unwrap();
        }
    }
    server.write(&entries(4, 7..=30)).unwrap();
    let committed = [entries(1, 1..=6), entries(4, 7..=25)].concat();
    for after in 0..committed.len() {
        let read = server.history.read(Index(after as u64), &terms(&committed), ALL_BYTES);
        assert_eq!(read.unwrap(), committed[after..], "after {after}");
    }
}

#[test]
fn an_installed_snapshot_ends_the_history() {
    let (_, mut server) = Server::new(1024);
    server.wal.retain(Retention::EVERYTHING);
    server.write(&entries(1, 1..=10)).unwrap();
    server.do_action(&Action::Receive(at(1, 20))).unwrap();
    server.write(&entries(1, 21..=40)).unwrap();
    assert_eq!(read_after(&mut server, 5), entries(1, 6..=10));
    assert_eq!(read_after(&mut server, 10), []);
    assert_eq!(read_after(&mut server, 20), entries(1, 21..=40));
}

/// A power cut can undo some deletions of old segments, and leave others.
#[test]
fn the_history_starts_after_a_missing_segment_although_its_entries_were_written_again() {
    let (disk, mut server) = Server::new(1024);
    for index in 1..=20 {
        server.write(&[entry(1, index)]).unwrap();
    }
    let missing = count_segments(&disk) as u64;
    server.write(&entries(1, 2..=40)).unwrap();
    disk.remove(&segment(missing));

    assert_eq!(server.history.start(&terms(&entries(1, 1..=40))).unwrap(), Index(20));
    assert_eq!(read_after(&mut server, 19), []);
    assert_eq!(read_after(&mut server, 20), entries(1, 21..=40));
}

#[test]
fn corruption_in_an_old_segment_only_shortens_the_history() {
    let (disk, _) = compacted();
    let intact = disk.content(&segment(2)).unwrap();
    let committed = entries(1, 1..=40);
    for position in 0..intact.len() {
        let mut content = intact.clone();
        content[position] ^= 1;
        disk.put(&segment(2), &content);
        let (mut server, recovered) = Server::start(&disk).unwrap();
        assert_eq!(recovered.corruption, None);
        assert!(committed.starts_with(&read_after(&mut server, 0)));
        assert_eq!(read_after(&mut server, 20), committed[20..]);
    }
}

#[test]
fn the_history_replaces_a_lost_snapshot_without_being_held_in_memory() {
    let (disk, mut server) = compacted();
    let later = [entries(2, 41..=50), entries(3, 46..=60), entries(3, 61..=63)];
    server.write(&later[0]).unwrap();
    server.write(&later[1]).unwrap();
    server.do_action(&Action::Create(at(3, 60))).unwrap();
    server.write(&later[2]).unwrap();
    disk.remove(&Name::Snapshot(at(3, 60)).of(FIRST));

    let found = inspect(disk.start_process()).unwrap();
    assert!(found.recovered.corruption.is_some());
    assert_eq!(found.recovered.entries, later[2]);
    let replaced: Vec<LogEntry> = found.replaced.map(Result::unwrap).collect();
    assert_eq!(replaced, [&entries(1, 1..=40), &later[0][..5], &later[1]].concat());
}

#[test]
fn the_oldest_segments_go_beyond_the_limit() {
    let (disk, mut server) = compacted();
    server.wal.retain(Retention::NOTHING);
    server.run_maintenance().unwrap();
    let needed = count_segments(&disk);

    let (disk, mut server) = compacted();
    server.wal.retain(Retention { max_bytes: 2 * 1024, reserved_bytes: 0 });
    server.run_maintenance().unwrap();
    assert_eq!(count_segments(&disk), needed + 2);
    assert_eq!(read_after(&mut server, 0), []);
    assert_eq!(read_after(&mut server, 33), entries(1, 34..=40));
}

#[test]
fn old_segments_take_half_of_the_space_above_the_reserve() {
    let (disk, mut server) = compacted();
    let history_bytes = |server: &Server| server.maintenance.measure().history_bytes;
    assert!(history_bytes(&server) > 3 * 1024);
    let other_bytes = disk.used_space() - history_bytes(&server) as usize;
    disk.limit_space(Some(other_bytes + 11 * 1024));
    server.wal.retain(Retention { max_bytes: u64::MAX, reserved_bytes: 5 * 1024 });
    server.run_maintenance().unwrap();
    assert_eq!(history_bytes(&server), 3 * 1024);
}
