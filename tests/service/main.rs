//! `Service`: on threads of the test, and as real processes that keep a ledger of their work.

mod mishaps;
mod process;
mod restarts;
mod threads;

use raft_cluster::Pid;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREE: Pid = Pid::new(3);
