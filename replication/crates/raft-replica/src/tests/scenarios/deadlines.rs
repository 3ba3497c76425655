//! The deadlines of a state machine are handled on time, once, and at the same entry everywhere.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::*;
use crate::machine::{Entry, StateMachine};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Alarms {
    times: BTreeSet<SystemTime>,
    /// The index of each call of `on_deadline`, and how late it was.
    calls: Vec<(u64, Duration)>,
    /// `on_deadline` forgets to remove the alarms.
    is_stuck: bool,
}

impl StateMachine for Alarms {
    /// The delays of new alarms.
    type Command = Vec<Duration>;
    /// How often `on_deadline` was called before.
    type Response = usize;

    fn apply(&mut self, delays: Vec<Duration>, entry: &Entry) -> usize {
        self.times.extend(delays.into_iter().map(|delay| entry.time + delay));
        self.calls.len()
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.times.first().copied()
    }

    fn on_deadline(&mut self, entry: &Entry) {
        self.calls
            .push((entry.index, entry.time.duration_since(self.deadline().unwrap()).unwrap()));
        self.times.retain(|time| self.is_stuck || *time > entry.time);
    }
}

/// Returns an idle cluster that server 1 leads.
fn cluster(servers: u32) -> Cluster<Alarms> {
    let mut cluster = Cluster::with_settings(servers, 1, small_log(), Alarms::default);
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(ONE));
    cluster
}

/// Sets alarms, with delays in milliseconds.
fn set(cluster: &mut Cluster<Alarms>, server: Pid, delays: impl IntoIterator<Item = u64>) {
    let ticket = cluster.propose(server, delays.into_iter().map(millis).collect());
    cluster.wait(ticket).unwrap();
}

/// Returns how often `on_deadline` was called. Checks that the servers agree, and that no call was
/// too late.
#[track_caller]
fn calls(cluster: &Cluster<Alarms>, servers: &[Pid], max_delay: Duration) -> usize {
    let of = |pid| cluster.read_local(pid, |alarms| alarms.calls.clone()).unwrap();
    let calls = of(servers[0]);
    for &pid in servers {
        assert_eq!(of(pid), calls);
    }
    assert!(calls.iter().all(|(_, delay)| *delay <= max_delay), "{calls:?}");
    calls.len()
}

#[test]
fn an_idle_leader_appends_an_entry_on_time() {
    for servers in [1, 3] {
        let mut cluster = cluster(servers);
        set(&mut cluster, ONE, [10, 45, 333, 30_017]);
        cluster.run(seconds(31));
        assert_eq!(calls(&cluster, &cluster.pids(), millis(1)), 4);
    }
}

#[test]
fn a_deadline_does_not_wait_for_a_rare_heartbeat() {
    let mut settings = Settings::default();
    settings.raft.election_timeout = seconds(50);
    let mut cluster = Cluster::with_settings(1, 1, settings, Alarms::default);
    set(&mut cluster, ONE, [1_500]);
    cluster.run(seconds(20));
    assert_eq!(calls(&cluster, &[ONE], millis(1)), 1);
}

#[test]
fn a_cluster_writes_one_entry_for_a_deadline_and_nothing_else() {
    let mut cluster = cluster(3);
    set(&mut cluster, ONE, [60_000]);
    cluster.run(seconds(5));
    let changes = |it: &Cluster<Alarms>| [ONE, TWO, THREE].map(|pid| it.disk(pid).changes());
    let before = changes(&cluster);
    let committed = cluster.committed(ONE);
    cluster.run(seconds(54));
    assert_eq!(changes(&cluster), before);
    // The entry is under way for several pauses and reminders.
    for pid in cluster.pids() {
        cluster.server(pid).apply_delay = millis(400);
    }
    cluster.run(seconds(60));
    assert_eq!(cluster.committed(ONE), committed + 1);
}

#[test]
fn a_deadline_is_checked_before_each_command_of_a_batch_and_never_rounded_down() {
    for (delay, calls) in [(Duration::ZERO, [0, 1, 2]), (Duration::from_nanos(1), [0, 0, 0])] {
        let mut cluster = cluster(3);
        let tickets = [(); 3].map(|()| cluster.propose(TWO, vec![delay]));
        assert_eq!(tickets.map(|ticket| cluster.wait(ticket).unwrap()), calls);
    }
}

#[test]
fn a_new_leader_takes_over_the_deadlines() {
    let mut cluster = cluster(3);
    set(&mut cluster, ONE, [50, 5_000]);
    cluster.kill(ONE);
    cluster.run(seconds(6));
    assert_eq!(calls(&cluster, &[TWO, THREE], seconds(1)), 2);
}

#[test]
fn a_deadline_survives_in_a_snapshot() {
    let mut cluster = cluster(3);
    cluster.kill(THREE);
    set(&mut cluster, ONE, [20_000]);
    for _ in 0..200 {
        set(&mut cluster, ONE, []);
    }
    cluster.start(THREE);
    cluster.run(seconds(5));
    assert!(cluster.events(THREE).iter().any(|event| matches!(event, Event::SnapshotReceived(_))));
    cluster.transfer_leadership(THREE, THREE);
    cluster.run(seconds(20));
    assert_eq!(cluster.leader(), Some(THREE));
    assert_eq!(calls(&cluster, &cluster.pids(), millis(1)), 1);
}

#[test]
fn the_deadlines_of_an_outage_are_handled_in_one_call() {
    let mut cluster = cluster(3);
    set(&mut cluster, ONE, [10_000, 20_000]);
    for pid in cluster.pids() {
        cluster.cut_power(pid);
    }
    cluster.run(seconds(60));
    for pid in cluster.pids() {
        cluster.start(pid);
    }
    cluster.run(seconds(3));
    assert_eq!(calls(&cluster, &cluster.pids(), seconds(53)), 1);
}

#[test]
fn followers_remind_a_leader_whose_state_machine_hangs() {
    let mut cluster = cluster(3);
    cluster.server(ONE).apply_delay = FOREVER;
    set(&mut cluster, TWO, [100, 5_000]);
    cluster.run(seconds(6));
    assert_eq!(cluster.leader(), Some(ONE));
    assert_eq!(calls(&cluster, &[TWO, THREE], millis(250)), 2);
}

#[test]
fn a_deadline_that_stays_due_causes_entries_at_a_bounded_rate() {
    let mut cluster = Cluster::new(3, 1, || Alarms { is_stuck: true, ..Alarms::default() });
    set(&mut cluster, TWO, [0]);
    cluster.run(seconds(10));
    assert!((400..=505).contains(&calls(&cluster, &[ONE], FOREVER)));
}

#[test]
fn deadlines_of_a_restored_cluster_wait_for_a_majority_of_the_listed_voters() {
    let mut cluster = cluster(3);
    set(&mut cluster, ONE, [1_000]);
    let backup = cluster.backup(ONE).unwrap();
    cluster.run(seconds(2));
    cluster.rebuild(&file([ONE, TWO, THREE]), ONE, &backup);
    cluster.start(ONE);
    cluster.run(seconds(2));
    let committed = cluster.committed(ONE);
    cluster.run(seconds(2));
    assert_eq!(calls(&cluster, &[ONE], FOREVER), 0);
    assert_eq!(cluster.committed(ONE), committed);
    cluster.start(TWO);
    cluster.run(seconds(4));
    assert_eq!(calls(&cluster, &[ONE, TWO], FOREVER), 1);
}
