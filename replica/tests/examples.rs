//! Runs the tests of all examples in one program, which builds faster than four.

#![allow(dead_code, reason = "no test calls `main`")]

#[path = "../examples/counter.rs"]
mod counter;
#[path = "../examples/locks.rs"]
mod locks;
#[path = "../examples/scheduler.rs"]
mod scheduler;
#[path = "../examples/watch.rs"]
mod watch;
