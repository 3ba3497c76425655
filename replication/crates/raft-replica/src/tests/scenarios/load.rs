//! Large states, slow links, and more commands than a cluster can handle.

use super::*;
use crate::id::{Index, Term};

/// The transfer takes longer than the time between two snapshots, and the follower is killed in its
/// middle.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_large_state_is_sent_once_and_does_not_delay_commands() {
    const STATE_BYTES: usize = 400_000;
    let large = || Recorder { ids: vec![0; STATE_BYTES / 8], ..Recorder::default() };
    let load =
        |cluster: &mut Scenario, time| cluster.assert_available(&[ONE], seconds(time), millis(100));
    for absence in [40, 43, 46] {
        let mut settings =
            Settings { snapshot_after_bytes: 500_000, history_bytes: 800_000, ..small_log() };
        // As with the defaults, the window is smaller than the log in memory.
        settings.raft.max_inflight_bytes = 250_000;
        let mut cluster = Scenario::with(3, settings, large);
        cluster.write(THREE, 1..100);
        cluster.run(millis(100));
        cluster.kill(THREE);
        cluster.network.rate = Some(100_000);
        cluster.server(ONE).snapshot_delay = seconds(4);
        load(&mut cluster, absence);
        cluster.start(THREE);
        while cluster.network.snapshot_bytes < STATE_BYTES / 2 {
            assert!(cluster.now() < seconds(120), "no snapshot is sent");
            load(&mut cluster, 1);
        }
        cluster.kill(THREE);
        load(&mut cluster, 3);
        cluster.start(THREE);
        load(&mut cluster, 1);
        cluster.server(THREE).snapshot_delay = seconds(20);
        load(&mut cluster, 10);
        assert_eq!(cluster.problem_kind(THREE), Some(Kind::LoadingSnapshot));
        // A follower needs snapshots of its own to make room, so only quicker ones let it gain on
        // the leader.
        cluster.server(THREE).snapshot_delay = seconds(1);
        load(&mut cluster, 30);
        let sent = cluster.network.snapshot_bytes;
        assert!(sent < STATE_BYTES * 13 / 10, "{sent} bytes were sent");
        let lag = cluster.count(ONE) - cluster.count(THREE);
        assert!(lag < 50, "{lag} commands are missing");
        assert_eq!(cluster.term(ONE), Term(1));
    }
}

#[test]
fn a_follower_catches_up_as_fast_as_the_link_allows() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    cluster.write(ONE, (0..1_000).map(|id| Command::sized(id, 16_000)));
    cluster.network.rate = Some(22_000_000);
    cluster.network.max_backlog_bytes = Some(1 << 20);
    cluster.start(THREE);
    cluster.run(seconds(1));
    assert_eq!(cluster.count(THREE), 1_000);
}

/// The burst fills each link for 10 s. With the smaller backlog, the network drops packets, and a
/// proposer retransmits the commands after each gap.
#[test]
fn a_slow_link_carries_a_burst_once() {
    const BYTES: usize = 3_000_000;
    for (proposer, links, backlog_bytes, max_percent) in [
        (ONE, 2, 1 << 20, 110),
        (TWO, 3, 1 << 20, 110),
        (ONE, 2, 1 << 19, 110),
        (TWO, 3, 1 << 19, 125),
    ] {
        let mut cluster = Scenario::new(3);
        let network = &mut cluster.network;
        network.rate = Some(BYTES as u64 / 10);
        network.max_backlog_bytes = Some(backlog_bytes);
        let time = cluster.write(proposer, (0..3_000).map(|id| Command::sized(id, 1_000)));
        let percent = 100 * cluster.network.bytes / (links * BYTES);
        assert!(
            time < seconds(15) && percent < max_percent,
            "{percent} % in {time:?} from server {proposer}, backlog {backlog_bytes}"
        );
        assert_eq!(cluster.term(ONE), Term(1));
    }
}

#[test]
fn a_hanging_disk_does_not_fill_the_log_with_copies() {
    let mut settings = Settings::default();
    settings.raft.max_inflight_bytes = 2_000;
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    cluster.server(TWO).disk_delay = FOREVER;
    cluster.load(&[TWO], seconds(10));
    assert!(cluster.committed(ONE) < Index(cluster.count(ONE) as u64 + 20), "{cluster:#?}");
}

#[test]
fn a_backlog_drains_at_the_speed_of_the_links_and_without_copies() {
    let mut cluster = Scenario::new(3);
    cluster.network.rate = Some(5 << 20);
    cluster.network.max_backlog_bytes = Some(1 << 20);
    for pid in [ONE, TWO] {
        cluster.disk(pid).exhaust_descriptors();
    }
    for id in 0..250 {
        for server in cluster.pids() {
            cluster.submit(server, Command::sized(id, 8 << 10));
        }
        cluster.run(millis(40));
    }
    for pid in [ONE, TWO] {
        cluster.repair_disk(pid);
    }
    cluster.run(seconds(4));
    assert_eq!([ONE, TWO, THREE].map(|pid| cluster.count(pid)), [750; 3]);
    assert!(cluster.committed(ONE) < Index(770), "{cluster:#?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_server_with_100_000_conflicting_entries_recovers_in_a_second() {
    let mut settings = Settings::default();
    settings.raft.max_inflight_bytes = 8 << 20;
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    cluster.isolate(ONE);
    cluster.submit_all(ONE, 100_000..200_000);
    cluster.run(seconds(3));
    assert!(cluster.raft(ONE).unwrap().durable() > Index(100_000));
    assert_eq!(cluster.status(ONE).unwrap().pending, 100_000);
    assert_eq!(cluster.problem(ONE), Some((Kind::NoQuorum, vec![TWO, THREE])));
    cluster.kill(ONE);
    cluster.write(TWO, 0..100_000);
    assert_eq!(cluster.status(TWO).unwrap().pending, 0);
    cluster.repair();
    cluster.network.delay = millis(5);
    cluster.start(ONE);
    cluster.run(seconds(1));
    assert_eq!(cluster.count(ONE), 100_000);
    cluster.assert_reads(ONE, 0..100_000);
}
