//! State on disk: everything that needs the feature `redb`.
//!
//! | module | purpose |
//! |---|---|
//! | [`machine`], [`feed`], [`encoded`] | the user's trait and types, and the [`Host`](crate::machine::Host) that applies commands to a database |
//! | [`checkpoints`] | the [`SnapshotStore`](crate::storage::snapshots::SnapshotStore) whose snapshots are the checkpoints of a database |
//! | [`compact`], [`export`] | the tools for the database of a stopped server, and for that in a backup |
//! | [`adapter`] | runs redb on the [`file`](mod@file) of a database |
//! | [`tree`] | walks the pages of a checkpoint, to verify and to copy them |
//! | [`volume`] | adds checksums and frozen views to a plain file |
//!
//! A running server accesses its database only through the traits `Host` and `SnapshotStore`. Only test code uses the
//! lower modules directly: `DiskSimulation` in `testing` does, and so do the fuzz targets, through `internals`.

mod adapter;
mod checkpoints;
mod compact;
mod encoded;
pub(crate) mod export;
mod feed;
mod file;
#[cfg(feature = "internals")]
pub(crate) mod internals;
mod machine;
#[cfg(test)]
mod tests;
mod tree;
mod volume;

#[cfg(feature = "testing")]
pub(crate) use self::adapter::Database;
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::checkpoints::Checkpoints;
pub(crate) use self::checkpoints::new_store;
pub use self::encoded::Encoded;
pub use self::feed::{AnyTransaction, DiskFeed};
#[cfg(feature = "testing")]
pub(crate) use self::file::{Checkpoint, DatabaseFile};
pub use self::machine::{DiskMachine, OnDisk};
