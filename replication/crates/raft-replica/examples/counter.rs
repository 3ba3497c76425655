//! A counter with a copy on each of three servers.
//!
//! Run this in three terminals, with 1, 2 and 3. Each number that you type is added to the counter:
//!
//! ```sh
//! cargo run --release -p raft-replica --example counter -- 1
//! ```
//!
//! Then kill any server, continue with the other two, and start it again.

use std::error::Error;
use std::{env, io};

use raft_replica::{Config, Entry, Pid, Replica, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, add: u64, _: &Entry) -> u64 {
        // An overflow would panic, and a panic in `apply` stops all servers.
        self.0 = self.0.saturating_add(add);
        self.0
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = env::args().nth(1).ok_or("which server? Add 1, 2 or 3")?.parse()?;
    let config = Config::load(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/config.json"))?;
    let directory = env::temp_dir().join(format!("counter-{pid}"));
    let replica = Replica::start(&config, pid, directory, Counter::default())?;
    println!("Type a number to add it, or press Enter to see the sum.");
    for line in io::stdin().lines() {
        match execute(&replica, line?.trim()) {
            Ok(sum) => println!("The sum is {sum}."),
            Err(error) => println!("Error: {error}\nStatus: {}", replica.status()),
        }
    }
    Ok(())
}

fn execute(replica: &Replica<Counter>, line: &str) -> Result<u64, Box<dyn Error>> {
    if line.is_empty() {
        return Ok(replica.read(|counter| counter.0)?);
    }
    Ok(replica.propose(&line.parse()?)?)
}

#[test]
fn all_copies_agree_and_no_number_panics() -> Result<(), raft_replica::testing::Failure> {
    raft_replica::testing::Simulation::new(Counter::default, |_, random| random.u64(..100)).run()
}

#[test]
fn the_sum_survives_a_power_cut_of_all_servers() {
    let mut cluster = raft_replica::testing::Cluster::new(3, 1, Counter::default);
    let five = cluster.propose(Pid::new(1), 5);
    assert_eq!(cluster.wait(five), Some(5));
    for pid in [1, 2, 3].map(Pid::new) {
        cluster.cut_power(pid);
        cluster.start(pid);
    }
    assert_eq!(cluster.read(Pid::new(3), |counter| counter.0), Some(5));
}
