//! Support for the soaks, benchmarks and tests of this package, beyond the packages [`lab`] and
//! [`service_harness`]. It needs Linux.
//!
//! - [`disk`] injects faults through the kernel, and [`cgroup`] limits the resources of a process.
//!   They need root.
//! - [`service`] runs a cluster of `raft-service`, and [`jobs`] is a service with defects.
//! - [`programs`] builds `raft-kv`, `raftctl` and the examples.

pub mod cgroup;
pub mod disk;
pub mod http;
pub mod jobs;
pub mod programs;
pub mod service;
