//! Runs a state machine under random commands and faults.

use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;

use crate::engine::Settings;
use crate::machine::StateMachine;
use crate::testing::cluster::Cluster;
use crate::testing::faults::Faults;
use crate::testing::recorded::{Record, Recorded};

/// Runs a state machine on three servers under random faults, once for each seed. `command` returns a
/// command for a random number.
///
/// Use it to find mistakes in a state machine: an `apply` that is not deterministic, or a snapshot that
/// lacks a part of the state. The servers take many snapshots.
///
/// # Panics
///
/// Panics if two servers respond differently to a command, if a command is not answered after the faults
/// have ended, or if the state machine panics. The message names the seed.
///
/// ```no_run
/// # use raft_replica::{Bytes, Entry, Snapshot, StateMachine};
/// # #[derive(Default)]
/// # struct Counter;
/// # impl StateMachine for Counter {
/// #     fn apply(&mut self, _: &Entry) -> Bytes { Bytes::new() }
/// #     fn snapshot(&self) -> Snapshot { Snapshot::new(|_| Ok(())) }
/// #     fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { Ok(()) }
/// # }
/// #[test]
/// fn all_copies_are_equal() {
///     raft_replica::testing::explore(0..100, Counter::default, |random| vec![(random % 10) as u8]);
/// }
/// ```
pub fn explore<M: StateMachine, C: Into<Bytes>>(
    seeds: Range<u64>,
    machine: impl Fn() -> M + Clone + 'static,
    command: impl Fn(u64) -> C,
) {
    for seed in seeds {
        let _name = NameSeed(seed);
        let record = Record::default();
        let new_machine = machine.clone();
        let recorded = move || Recorded::new(new_machine(), &record);
        let mut cluster = Cluster::with_settings(3, seed, small_log(), recorded);
        let mut random = Rng::with_seed(!seed);
        let mut faults = Faults::new(seed);
        for _ in 0..400 {
            if let Some(server) = random.choice(cluster.running().collect::<Vec<_>>()) {
                cluster.propose(server, command(random.u64(..)));
            }
            faults.step(&mut cluster);
        }
        Faults::end(&mut cluster);
        for server in cluster.pids() {
            let last = cluster.propose(server, command(random.u64(..)));
            assert!(cluster.wait(last).is_some(), "the cluster makes no progress after the faults");
        }
    }
}

/// Returns settings with which servers take many snapshots.
pub(super) fn small_log() -> Settings {
    Settings {
        snapshot_after_bytes: 4_000,
        trailing_bytes: 1_000,
        chunk_bytes: 1_000,
        ..Settings::default()
    }
}

/// Prints the seed if the test panics.
pub(super) struct NameSeed(pub u64);

impl Drop for NameSeed {
    #[expect(clippy::print_stderr, reason = "this is for tests")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("This happened with seed {}.", self.0);
        }
    }
}
