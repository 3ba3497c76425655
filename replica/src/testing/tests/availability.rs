//! How long a cluster stands still when a server fails.

use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::Settings;
use crate::machine::StateMachine;
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

/// Proposes a command every 5 ms at each of these servers. Returns the longest time without a response.
pub(super) fn longest_gap(
    cluster: &mut Cluster<Journal>,
    servers: &[Pid],
    time: Duration,
) -> Duration {
    const STEP: Duration = Duration::from_millis(5);
    let end = cluster.now() + time;
    let mut waiting = vec![Vec::new(); servers.len()];
    let mut answered = vec![cluster.now(); servers.len()];
    let mut longest = Duration::ZERO;
    while cluster.now() < end {
        for (index, &server) in servers.iter().enumerate() {
            waiting[index].push(cluster.propose(server, vec![0; 8]));
        }
        cluster.run(STEP);
        for (tickets, answered) in waiting.iter_mut().zip(&mut answered) {
            let before = tickets.len();
            tickets.retain(|ticket| cluster.response(*ticket).is_none());
            if tickets.len() < before {
                *answered = cluster.now();
            }
            longest = longest.max(cluster.now() - *answered);
        }
    }
    longest
}

/// Starts a cluster, and lets a fault happen to the leader or to a follower. Returns the longest time without
/// a response at the others.
fn gap_after(seed: u64, hits_leader: bool, fault: impl Fn(&mut Cluster<Journal>, Pid)) -> Duration {
    let mut cluster = Cluster::new(3, seed, Journal::default);
    let first = cluster.propose(Pid::new(1), vec![0; 8]);
    assert!(cluster.wait(first).is_some());
    cluster.run(Duration::from_millis(seed % 100));
    let leader = cluster.leader().unwrap();
    let (victims, others): (Vec<Pid>, Vec<Pid>) =
        cluster.running().partition(|&pid| (pid == leader) == hits_leader);
    let (victim, others) = if hits_leader {
        (leader, others)
    } else {
        (victims[0], [&victims[1..], &others].concat())
    };
    fault(&mut cluster, victim);
    longest_gap(&mut cluster, &others, Duration::from_secs(6))
}

fn suspend<M: StateMachine>(cluster: &mut Cluster<M>, pid: Pid) {
    cluster.suspend(pid, Duration::from_secs(60));
}

#[test]
fn a_killed_leader_is_replaced_within_a_second() {
    for seed in 0..12 {
        let gap = gap_after(seed, true, Cluster::kill);
        assert!(gap < Duration::from_secs(1), "{gap:?} with seed {seed}");
    }
}

#[test]
fn a_silent_leader_is_replaced_within_two_seconds() {
    for seed in 0..12 {
        let gap = gap_after(seed, true, suspend);
        assert!(gap < Duration::from_secs(2), "{gap:?} with seed {seed}");
    }
}

#[test]
fn a_failing_follower_delays_nobody() {
    let faults: [fn(&mut Cluster<Journal>, Pid); 3] = [Cluster::kill, suspend, |cluster, pid| {
        cluster.server(pid).disk_delay = Duration::from_secs(3);
    }];
    for (seed, fault) in (0..12).zip(faults.into_iter().cycle()) {
        let gap = gap_after(seed, false, fault);
        assert!(gap < Duration::from_millis(100), "{gap:?} with seed {seed}");
    }
}

#[test]
fn a_returning_server_does_not_depose_the_leader() {
    for seed in 0..6 {
        let (mut cluster, leader, follower) = start(seed);
        for other in cluster.pids() {
            cluster.cut(follower, other);
            cluster.cut(other, follower);
        }
        cluster.run(Duration::from_secs(10));
        cluster.repair();
        let gap = longest_gap(&mut cluster, &[leader], Duration::from_secs(3));
        assert!(gap < Duration::from_millis(100), "{gap:?} with seed {seed}");
        assert_eq!(cluster.leader(), Some(leader));
    }
}

/// Starts a cluster. Returns its leader and a follower.
fn start(seed: u64) -> (Cluster<Journal>, Pid, Pid) {
    let mut cluster = Cluster::new(3, seed, Journal::default);
    let first = cluster.propose(Pid::new(1), vec![0; 8]);
    assert!(cluster.wait(first).is_some());
    cluster.run(Duration::from_secs(1));
    let leader = cluster.leader().unwrap();
    let follower = cluster.running().find(|pid| *pid != leader).unwrap();
    (cluster, leader, follower)
}

#[test]
fn a_connection_that_first_returns_in_one_direction_delays_nobody() {
    for seed in 0..6 {
        let (mut cluster, leader, follower) = start(seed);
        cluster.cut(leader, follower);
        cluster.cut(follower, leader);
        cluster.run(Duration::from_secs(4));
        cluster.join(leader, follower);
        let gap = longest_gap(&mut cluster, &[follower], Duration::from_secs(3));
        assert!(gap < Duration::from_millis(150), "{gap:?} with seed {seed}");
    }
}

#[test]
fn a_lost_command_is_soon_sent_again() {
    for seed in 0..6 {
        let (mut cluster, leader, follower) = start(seed);
        cluster.network.cut(follower, leader);
        let lost = cluster.propose(follower, vec![0; 8]);
        cluster.run(Duration::from_millis(1));
        cluster.network.join(follower, leader);
        let gap = longest_gap(&mut cluster, &[follower], Duration::from_secs(2));
        assert!(gap < Duration::from_millis(200), "{gap:?} with seed {seed}");
        assert!(cluster.response(lost).is_some());
    }
}

#[test]
fn a_hanging_disk_does_not_fill_the_log_with_copies() {
    let mut settings = Settings::default();
    settings.consensus.in_flight_bytes = 2_000;
    let mut cluster = Cluster::with_settings(3, 1, settings, Journal::default);
    let first = cluster.propose(Pid::new(1), vec![0; 8]);
    assert!(cluster.wait(first).is_some());
    let leader = cluster.leader().unwrap();
    let follower = cluster.running().find(|pid| *pid != leader).unwrap();
    cluster.server(follower).disk_delay = Duration::from_secs(20);
    longest_gap(&mut cluster, &[follower], Duration::from_secs(10));
    let commands = 2_000;
    assert!(cluster.committed(leader) < commands + 20, "{cluster:?}");
}

#[test]
fn a_backlog_does_not_fill_the_log_with_copies() {
    const STEP: Duration = Duration::from_millis(40);
    let (mut cluster, leader, follower) = start(0);
    cluster.network.rate = Some(20 << 20);
    let before = cluster.committed(leader);
    // A majority cannot write.
    for server in [leader, follower] {
        cluster.disk(server).limit_space(Some(0));
    }
    let mut tickets = Vec::new();
    while cluster.now() <= Duration::from_secs(11) {
        for server in cluster.pids() {
            tickets.push(cluster.propose(server, vec![0; 32 << 10]));
        }
        cluster.run(STEP);
    }
    for server in [leader, follower] {
        cluster.disk(server).limit_space(None);
    }
    let mut wait_for = |count| {
        let answered = |cluster: &Cluster<Journal>| {
            tickets.iter().filter(|ticket| cluster.response(**ticket).is_some()).count()
        };
        while answered(&cluster) < count {
            assert!(cluster.now() < Duration::from_secs(120), "{cluster:?}");
            cluster.run(STEP);
        }
        cluster.now()
    };
    let first = wait_for(1);
    let time = wait_for(tickets.len()) - first;
    assert!(time < Duration::from_secs(8), "{time:?}");
    let entries = cluster.committed(cluster.leader().unwrap()) - before;
    assert!(entries < tickets.len() as u64 + 20, "{entries} entries");
}

/// The successor that the leader names may not have the last entries yet.
#[test]
fn a_leader_that_removes_itself_under_load_is_replaced_quickly() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(5, seed, Journal::default);
        cluster.network.delay = Duration::from_millis(5);
        let others = &cluster.pids()[1..];
        longest_gap(&mut cluster, others, Duration::from_millis(200));
        cluster.reconfigure(others[0], others.iter().copied());
        let gap = longest_gap(&mut cluster, others, Duration::from_secs(1));
        assert!(gap < Duration::from_millis(500), "{gap:?} with seed {seed}");
    }
}
