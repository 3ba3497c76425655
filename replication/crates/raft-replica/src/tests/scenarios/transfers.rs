//! Transfers of snapshots that are interrupted, abandoned, corrupt, or too large for the disk.

use std::cell::Cell;

use bytes::Bytes;

use super::*;
use crate::encoding::Slice;
use crate::engine::packet::{Chunk, ChunkResult, Content};
use crate::id::{LogId, SnapshotId};

/// A snapshot of this many commands takes about 40 kB.
const COMMANDS: u64 = 5_000;

/// Returns three servers with a snapshot that takes dozens of chunks.
fn with_large_snapshots(settings: Settings) -> Scenario {
    let settings = Settings { chunk_bytes: 1_000, trailing_bytes: 0, ..settings };
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    cluster.write(ONE, 0..COMMANDS - 1);
    // This begins a new segment, so that the snapshots release the large one.
    cluster.write(ONE, [COMMANDS - 1]);
    for pid in ALL {
        take_snapshot(&mut cluster, pid);
    }
    cluster
}

fn take_snapshot(cluster: &mut Scenario, server: Pid) {
    cluster.run(millis(10));
    cluster.request_snapshot(server).unwrap();
    cluster.run(millis(100));
}

fn transfers(cluster: &Scenario, server: Pid) -> usize {
    let events = cluster.events(server).iter();
    events.filter(|event| matches!(event, Event::SnapshotReceived(_))).count()
}

fn received_bytes(cluster: &Cluster<Recorder>, server: Pid) -> usize {
    let disk = cluster.disk(server);
    let name = disk.names().into_iter().find(|name| name.ends_with(".incoming"));
    name.map_or(0, |name| disk.content(&name).unwrap().len())
}

#[test]
fn a_wiped_server_needs_one_transfer_despite_a_restart_and_a_later_snapshot() {
    let mut cluster = with_large_snapshots(Settings::default());
    cluster.network.rate = Some(20_000);
    cluster.wipe(THREE);
    cluster.start(THREE);
    cluster.until(|it| received_bytes(it, THREE) > 20_000);
    let sent = cluster.network.snapshot_bytes;
    cluster.restart(&[THREE]);
    cluster.until(|it| received_bytes(it, THREE) > 25_000);
    cluster.write(ONE, [COMMANDS]);
    take_snapshot(&mut cluster, ONE);
    assert_eq!(transfers(&cluster, THREE), 0);

    cluster.assert_reads(THREE, 0..COMMANDS + 1);
    assert_eq!(transfers(&cluster, THREE), 1);
    assert!(cluster.network.snapshot_bytes - sent < 30_000, "the transfer began again");
}

#[test]
fn a_follower_closes_the_file_of_an_abandoned_transfer() {
    let mut cluster = Scenario::new(3);
    // One packet begins a transfer to server 2, which then gets the entries from the log.
    let last = cluster.raft(ONE).unwrap().log().last();
    let snapshot = SnapshotId { last: LogId { index: last.index + 5, ..last }, size: 1 << 20 };
    let first_chunk = Cell::new(Some(Chunk { snapshot, attempt: 0, offset: 0 }));
    cluster.observer = Some(Box::new(move |_, from, packets| {
        for (_, packet) in packets.iter_mut().filter(|(to, _)| from == ONE && *to == TWO) {
            if let Some(chunk) = first_chunk.take() {
                packet.content = Content::InstallSnapshot(chunk, Slice(Bytes::from("data")));
            }
        }
    }));
    cluster.run(seconds(1));
    assert_eq!(received_bytes(&cluster, TWO), 4);

    cluster.write(ONE, 0..10);
    take_snapshot(&mut cluster, TWO);
    assert!(cluster.files(TWO, ".incoming").is_empty());
    assert!(cluster.disk(TWO).space_of_removed_files() > 0);
    cluster.run(seconds(6));
    assert_eq!(cluster.disk(TWO).space_of_removed_files(), 0);
}

#[test]
fn a_late_report_of_corruption_makes_the_leader_check_its_snapshot() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..10);
    take_snapshot(&mut cluster, ONE);
    let name = cluster.files(ONE, ".snapshot").remove(0);
    cluster.disk(ONE).corrupt_behind_cache(&name, |content| content[0] ^= 1);

    // The leader has no transfer of this snapshot.
    let snapshot = cluster.process(ONE).unwrap().parts.snapshots.store().latest().unwrap().unwrap();
    let chunk = Cell::new(Some(Chunk { snapshot, attempt: 0, offset: 0 }));
    cluster.observer = Some(Box::new(move |_, from, packets| {
        for (_, packet) in packets.iter_mut().filter(|(to, _)| from == TWO && *to == ONE) {
            if let Some(chunk) = chunk.take() {
                packet.content = Content::InstallSnapshotResponse(chunk, ChunkResult::Corrupt);
            }
        }
    }));
    // The regular scrub would begin only after five seconds.
    cluster.run(seconds(1));
    cluster.assert_status(ONE, "a snapshot was corrupt");
}

#[test]
fn a_follower_without_space_for_a_transfer_names_a_fix_that_works() {
    let mut cluster = with_large_snapshots(Settings { history_bytes: 0, ..Settings::default() });
    cluster.run(seconds(1));
    cluster.kill(THREE);
    cluster.write(ONE, COMMANDS..COMMANDS + 10);
    take_snapshot(&mut cluster, ONE);
    let capacity = cluster.disk(THREE).used_space() + 30_000;
    cluster.disk(THREE).limit_space(Some(capacity));
    cluster.try_start(THREE).unwrap();
    cluster.run(seconds(3));
    let failures = cluster.raised(THREE, Kind::TransferFailed);
    assert!(format!("{failures:?}").contains("empty data directory"), "{cluster:#?}");

    cluster.wipe(THREE);
    cluster.disk(THREE).limit_space(Some(capacity));
    cluster.try_start(THREE).unwrap();
    cluster.assert_reads(THREE, 0..COMMANDS + 10);
}
