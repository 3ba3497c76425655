//! The database of a machine on disk.
//!
//! The [`adapter`] runs redb on a [`volume`], which adds checksums and frozen views to a plain file. The
//! [`checkpoints`] of a database take the place of snapshots. They walk its [`tree`] to verify and to copy it.

#[cfg_attr(not(feature = "redb"), path = "disk/without_redb.rs")]
pub(super) mod adapter;
pub(super) mod checkpoints;
#[cfg(feature = "redb")]
mod feed;
#[cfg_attr(not(feature = "redb"), allow(dead_code, reason = "redb uses the rest"))]
pub(super) mod file;
#[cfg(feature = "redb")]
mod machine;
#[cfg(all(feature = "redb", feature = "testing"))]
mod simulation;
#[cfg(test)]
mod tests;
#[cfg_attr(not(feature = "redb"), allow(unused_imports, reason = "redb uses the rest"))]
pub(super) mod tree;
#[cfg_attr(not(feature = "redb"), allow(dead_code, reason = "redb uses the rest"))]
pub(super) mod volume;

#[cfg(feature = "redb")]
pub use self::feed::DiskFeed;
#[cfg(feature = "redb")]
pub use self::machine::{DiskMachine, OnDisk};
#[cfg(all(feature = "redb", feature = "testing"))]
pub use self::simulation::DiskSimulation;
