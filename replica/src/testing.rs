//! Runs a state machine in a simulated cluster.
//!
//! A [`Cluster`] runs in the thread of the test, in virtual time: a minute takes milliseconds. The same
//! seed always gives the same run. Servers can be killed, their machines can lose power, and connections
//! can break. Only threads, sockets and disks are simulated; everything else is the code that runs in
//! production.
//!
//! ```
//! use raft_replica::testing::Cluster;
//! # use raft_replica::{Bytes, Entry, Pid, Snapshot, StateMachine};
//! # #[derive(Clone, Default)]
//! # struct Counter(u64);
//! # impl StateMachine for Counter {
//! #     fn apply(&mut self, entry: &Entry) -> Bytes {
//! #         self.0 += u64::from(entry.command[0]);
//! #         self.0.to_string().into()
//! #     }
//! #     fn snapshot(&self) -> Snapshot {
//! #         let count = self.0;
//! #         Snapshot::new(move |file| file.write_all(&count.to_le_bytes()))
//! #     }
//! #     fn restore(&mut self, file: &mut dyn std::io::Read) -> std::io::Result<()> {
//! #         let mut count = [0; 8];
//! #         file.read_exact(&mut count)?;
//! #         self.0 = u64::from_le_bytes(count);
//! #         Ok(())
//! #     }
//! # }
//!
//! let mut cluster = Cluster::new(3, 4711, Counter::default);
//! let two = cluster.propose(Pid::new(1), vec![2]);
//! assert_eq!(cluster.wait(two).unwrap(), "2");
//!
//! let leader = cluster.leader().unwrap();
//! cluster.kill(leader);
//! let other = cluster.running().next().unwrap();
//! let three = cluster.propose(other, vec![3]);
//! assert_eq!(cluster.wait(three).unwrap(), "5");
//!
//! cluster.start(leader);
//! assert_eq!(cluster.read(leader, |counter| counter.0), Some(5));
//! ```
//!
//! [`explore`] does this for many seeds, with random commands and faults.

#![allow(clippy::panic, clippy::expect_used, reason = "a test that goes wrong must panic")]
#![cfg_attr(not(test), allow(dead_code, reason = "the tests of this library use more of it"))]

mod agenda;
mod cluster;
mod explore;
mod faults;
mod network;
mod process;
mod recorded;
mod server;
#[cfg(test)]
pub(crate) mod tests;

pub use cluster::{Cluster, Ticket};
pub use explore::explore;
