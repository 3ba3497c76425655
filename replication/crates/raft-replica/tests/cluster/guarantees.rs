//! Tests the statements of `replication/docs/concepts/guarantees.md` through the public API, with
//! one module for each section.
//!
//! The comment of each test quotes its statement. A few statements need faults that only a whole
//! process can have, so their tests are among those of `raft-service`, and quote them there:
//!
//! | statement about | test |
//! |---|---|
//! | wrong clocks, and `--reset-time` | `tests/service/clocks.rs`, which runs programs with a wrong date |
//! | `NoSpace` | `tests/service/recipes.rs`, which fills the disks of programs |
//!
//! The scenarios in `src/tests/scenarios/{time,flow_control}.rs` test clocks and speeds in more
//! detail, in virtual time.

mod availability;
mod durability;
mod linearizability;
mod no_duplicates;
mod resources;
mod restores;
mod upgrades;

use std::time::Duration;

use raft_replica::{Pid, testing};

use crate::support::Sum;

const ALL: [Pid; 3] = [Pid::new(1), Pid::new(2), Pid::new(3)];
const SECOND: Duration = Duration::from_secs(1);

type Simulated = testing::Cluster<Sum>;

/// Returns three servers in virtual time, whose sum is 0.
fn simulated(seed: u64) -> Simulated {
    let mut cluster = Simulated::new(3, seed, Sum::default);
    for pid in ALL {
        assert_eq!(add(&mut cluster, pid, 0), Some(0));
    }
    cluster
}

/// Proposes a command, and waits for the new sum.
fn add(cluster: &mut Simulated, server: Pid, amount: u8) -> Option<u64> {
    let ticket = cluster.propose(server, vec![amount]);
    cluster.wait(ticket)
}

fn sum(cluster: &mut Simulated, server: Pid) -> Option<u64> {
    cluster.read(server, |sum| sum.0)
}

/// Returns the leader and a follower.
fn roles(cluster: &Simulated) -> (Pid, Pid) {
    let leader = cluster.leader().unwrap();
    (leader, cluster.running().find(|pid| *pid != leader).unwrap())
}

fn isolate(cluster: &mut Simulated, server: Pid) {
    for other in ALL {
        cluster.cut(server, other);
        cluster.cut(other, server);
    }
}
