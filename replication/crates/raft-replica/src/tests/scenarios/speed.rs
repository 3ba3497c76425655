//! The latency of commands and reads, and the packets that they take.

use super::*;

const QUICK: Duration = Duration::from_micros(200);

struct Latency {
    median: Duration,
    /// The 99th percentile.
    tail: Duration,
}

/// Lets one client write, and measures the latency.
fn latency(cluster: &mut Scenario, server: Pid, mut prepare: impl FnMut(&mut Scenario)) -> Latency {
    let mut times = Vec::new();
    for id in 0..2_000 {
        prepare(cluster);
        times.push(cluster.write(server, [id]));
    }
    times.sort();
    Latency { median: times[1_000], tail: times[1_980] }
}

fn with_quick_disks(mut cluster: Scenario) -> Scenario {
    cluster.network.delay = Duration::from_micros(50);
    for server in cluster.servers.values_mut() {
        server.disk_delay = QUICK;
    }
    cluster
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn only_a_quorum_gets_packets_for_each_command_and_read() {
    for (servers, packets) in [(3, 2), (5, 4)] {
        let mut cluster = with_quick_disks(Scenario::new(servers));
        cluster.network.messages = 0;
        latency(&mut cluster, ONE, |cluster| cluster.read(ONE, |_| ()).unwrap());
        let percent = 100 * cluster.network.messages / (packets * 2 * 2_000);
        assert!(percent < 120, "{percent} % of the packets that a quorum needs");
        cluster.run(millis(9));
        assert!(cluster.pids().into_iter().all(|pid| cluster.count(pid) == 2_000));
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn the_quorum_avoids_a_disk_that_has_become_slow() {
    let mut cluster = with_quick_disks(Scenario::new(3));
    for slow in [ONE, TWO, THREE] {
        cluster.server(slow).disk_delay = 3 * QUICK;
        let Latency { median, .. } = latency(&mut cluster, ONE, |_| ());
        assert!(median < QUICK * 5 / 2, "{median:?} with a slow disk at server {slow}");
        cluster.server(slow).disk_delay = QUICK;
    }
}

/// One disk at a time stalls, so the quickest quorum of each command is always quick.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn disks_that_stall_in_turns_do_not_raise_the_99th_percentile() {
    for period in [15, 50, 200] {
        let mut cluster = with_quick_disks(Scenario::new(3));
        let mut count = 0;
        let Latency { tail, .. } = latency(&mut cluster, ONE, |cluster| {
            count += 1;
            let delay = if count % period == 0 { millis(3) } else { QUICK };
            cluster.server(Pid::new(1 + count / period % 3)).disk_delay = delay;
        });
        assert!(tail < 3 * QUICK, "{tail:?} with a stall after each {period} commands");
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_follower_outside_the_quorum_does_not_delay_its_own_clients() {
    let mut cluster = with_quick_disks(Scenario::new(3));
    cluster.server(THREE).disk_delay = 2 * QUICK;
    let Latency { tail, .. } = latency(&mut cluster, THREE, |cluster| {
        cluster.write(ONE, [0]);
        let begun = cluster.now();
        cluster.read(THREE, |_| ()).unwrap();
        assert!(cluster.now() - begun < millis(1));
    });
    assert!(tail < millis(1), "{tail:?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_silent_member_of_the_quorum_delays_a_request_only_briefly() {
    for silent in [TWO, THREE] {
        let mut cluster = with_quick_disks(Scenario::new(3));
        latency(&mut cluster, ONE, |cluster| cluster.read(ONE, |_| ()).unwrap());
        cluster.isolate(silent);
        let begun = cluster.now();
        cluster.read(ONE, |_| ()).unwrap();
        cluster.write(ONE, [0]);
        assert!(cluster.now() - begun < millis(3));
    }
}

#[test]
fn commands_fill_a_link_with_a_round_trip_of_100_ms() {
    let mut cluster = Scenario::new(3);
    cluster.network.delay = millis(50);
    cluster.network.rate = Some(20_000_000);
    let time = cluster.write(ONE, (0..400).map(|id| Command::sized(id, 50_000)));
    assert!(time < millis(1_300), "{time:?} for the bytes of one second");
}

#[test]
fn a_follower_outside_the_quorum_needs_no_snapshot() {
    let mut cluster = with_quick_disks(Scenario::with_small_log(3));
    for id in 0..300 {
        cluster.write(ONE, [Command::sized(id, 500)]);
    }
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

/// A packet takes 5 to 15 ms, so the median of a round trip is 20 ms.
#[test]
fn a_follower_reads_in_one_round_trip_if_it_forms_a_quorum_with_the_leader() {
    for (servers, round_trips) in [(3, 1), (5, 2)] {
        let mut cluster = Scenario::new(servers);
        cluster.network.delay = millis(10);
        let mut times = Vec::new();
        for id in 0..50 {
            cluster.write(ONE, [id]);
            let begun = cluster.now();
            cluster.assert_reads(THREE, 0..id + 1);
            times.push(cluster.now() - begun);
        }
        times.sort();
        let median = times[times.len() / 2];
        let expected = millis(20 * round_trips);
        assert!(median.abs_diff(expected) < millis(5), "{median:?} with {servers} voters");
    }
}
