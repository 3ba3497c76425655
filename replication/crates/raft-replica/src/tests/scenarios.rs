//! Fixed sequences of faults and operations, each with the behaviour that it must show.

mod addresses;
mod availability;
mod backups;
mod bases;
mod bootstrap;
mod catch_up;
mod conditional_changes;
mod corruption;
mod deadlines;
mod disks;
mod divergence;
mod failed_snapshots;
mod faster_machine;
mod feeds;
mod fixture;
mod flow_control;
mod health;
mod identity;
mod imports;
mod keys;
mod large_commands;
mod leadership;
mod learners;
mod load;
mod membership;
mod packets;
mod panics;
mod partitions;
mod power_cuts;
mod promotions;
mod recorder;
mod request_ids;
mod restored_time;
mod restores;
mod rewinds;
mod rollbacks;
mod sessions;
mod snapshots;
mod space;
mod speed;
mod status;
mod stray_restores;
mod time;
mod transfers;
mod versions;

use std::time::Duration;

use raft_cluster::Pid;

use self::fixture::Scenario;
use self::recorder::{Command, Recorder};
use super::{NameSeed, small_log};
use crate::engine::packet::Eviction;
use crate::engine::{CallError, Settings, Stop};
use crate::event::Event;
use crate::status::ConditionKind as Kind;
use crate::testing::Cluster;
use crate::testing::process::Exit;
use crate::testing::server::{DISK_DELAY, file};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREE: Pid = Pid::new(3);
const FOUR: Pid = Pid::new(4);
const FIVE: Pid = Pid::new(5);

const ALL: [Pid; 3] = [ONE, TWO, THREE];

const REMOVED: Exit = Exit::Stopped(Stop::Evicted(Eviction::Removed));

/// Longer than any scenario.
const FOREVER: Duration = Duration::from_secs(100_000);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn for_seeds(count: u64, run: impl Fn(u64)) {
    for seed in 0..count {
        let _name = NameSeed(seed);
        run(seed);
    }
}
