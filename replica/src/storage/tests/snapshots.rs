//! Snapshots are complete, or they are not used.

use std::io::{ErrorKind, Write};

use super::super::Files;
use super::super::simulated::SimulatedDisk;
use super::{Server, Snapshots, at, create_snapshot, header, read_snapshot, receive_snapshot};

/// Large enough for several blocks.
const LARGE: u64 = 600_000;

fn server() -> (SimulatedDisk, Server) {
    let disk = SimulatedDisk::new(1024);
    let (server, _) = Server::start(&disk).unwrap();
    (disk, server)
}

#[test]
fn a_snapshot_returns_what_was_written() {
    let (_, server) = server();
    let snapshots = server.storage.snapshots();
    for index in [0, 1, LARGE] {
        create_snapshot(&snapshots, at(1, index)).unwrap();
        let state = read_snapshot(&snapshots, at(1, index)).unwrap();
        assert!(state == vec![7; usize::try_from(index).unwrap()]);
    }
}

#[test]
fn damage_at_any_byte_of_a_snapshot_is_reported() {
    let (disk, server) = server();
    let snapshots = server.storage.snapshots();
    let size = create_snapshot(&snapshots, at(1, 50)).unwrap();
    let name = "000000000050-1.snapshot";
    for byte in 0..usize::try_from(size).unwrap() {
        disk.damage(name, |content| content[byte] ^= 1);
        let error = read_snapshot(&snapshots, at(1, 50)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(error.to_string().starts_with(name), "{error}");
        disk.damage(name, |content| content[byte] ^= 1);
    }
    for _ in 0..size {
        disk.damage(name, |content| content.truncate(content.len() - 1));
        assert_eq!(
            read_snapshot(&snapshots, at(1, 50)).unwrap_err().kind(),
            ErrorKind::InvalidData
        );
    }
}

#[test]
fn a_new_snapshot_replaces_older_ones_but_not_during_a_transfer() {
    let (disk, server) = server();
    let snapshots = server.storage.snapshots();
    let size = create_snapshot(&snapshots, at(1, 50)).unwrap();
    let outgoing = snapshots.send(at(1, 50)).unwrap();
    create_snapshot(&snapshots, at(2, 60)).unwrap();
    assert_eq!(snapshots.open(at(1, 50)).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(outgoing.read(0, usize::MAX).unwrap().len() as u64, size);
    // A late one does not replace a newer one.
    receive_snapshot(&snapshots, at(2, 55)).unwrap();
    read_snapshot(&snapshots, at(2, 55)).unwrap();
    Server::start(&disk).unwrap();
    let found = disk.names().into_iter().filter(|name| name.contains("snapshot"));
    assert_eq!(found.collect::<Vec<_>>(), ["000000000060-2.snapshot"]);
}

#[test]
fn an_abandoned_snapshot_leaves_nothing() {
    let (disk, server) = server();
    let used = disk.used_space();
    let mut writer = server.storage.snapshots().create(&header(at(1, 5))).unwrap();
    writer.write_all(&[0; 1 << 20]).unwrap();
    drop(writer);
    assert_eq!(disk.used_space(), used);
}

#[test]
pub(crate) fn a_transfer_continues_after_a_restart() {
    let (_, sender) = server();
    create_snapshot(&sender.storage.snapshots(), at(1, LARGE)).unwrap();
    let outgoing = sender.storage.snapshots().send(at(1, LARGE)).unwrap();
    let (disk, receiver) = server();
    let mut incoming = receiver.storage.snapshots().receive(at(1, LARGE), outgoing.size()).unwrap();
    incoming.write(&outgoing.read(0, 300_000).unwrap()).unwrap();

    let (receiver, found) = Server::start(&disk).unwrap();
    assert!(found.snapshot.is_none(), "an incomplete snapshot was used");
    let snapshots = receiver.storage.snapshots();
    let mut incoming = snapshots.receive(at(1, LARGE), outgoing.size()).unwrap();
    assert_eq!(incoming.received(), 300_000);
    incoming.write(&outgoing.read(300_000, usize::MAX).unwrap()).unwrap();
    incoming.finish().unwrap();
    read_snapshot(&snapshots, at(1, LARGE)).unwrap();
}

#[test]
fn a_mix_of_two_snapshots_is_refused_and_begins_again() {
    // Two servers have the same state in another order, as with a `HashMap`.
    let create = |bytes: [u8; 2]| {
        let (_, server) = server();
        let snapshots = server.storage.snapshots();
        let mut writer = snapshots.create(&header(at(1, 5))).unwrap();
        bytes.iter().for_each(|byte| writer.write_all(&[*byte; 300_000]).unwrap());
        writer.finish().unwrap();
        snapshots.send(at(1, 5)).unwrap()
    };
    let (first, second) = (create([1, 2]), create([2, 1]));
    let (disk, _) = server();
    let snapshots = Snapshots::new(disk.start_process());
    let mut incoming = snapshots.receive(at(1, 5), first.size()).unwrap();
    incoming.write(&first.read(0, 262_200).unwrap()).unwrap();
    incoming.write(&second.read(262_200, usize::MAX).unwrap()).unwrap();
    assert_eq!(incoming.finish().unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(snapshots.receive(at(1, 5), first.size()).unwrap().received(), 0);
    assert!(disk.start_process().list().unwrap().iter().all(|name| !name.ends_with(".snapshot")));
}
