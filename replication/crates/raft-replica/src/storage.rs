//! The data directory of a server.
//!
//! | file | content |
//! |---|---|
//! | `identity` | the pid, and the id of the current member: see [`identity`] |
//! | `ID-00000001.log` … | the [segments](log::segment) of the log, which consist of [batches](log::batch). Old ones are the [history](log::history) |
//! | `ID-000000000700-3.snapshot` | the [snapshot](snapshots::format) up to entry 700, whose term is 3 |
//! | `ID.notes` | how far the log was synced: see [`log::notes`] |
//! | `ID.cluster` | the name of the cluster, if it has one |
//! | `ID.program` | the hash of the executable that ran last: see [`program`] |
//! | `ID.retired` | marks a member that the cluster removed |
//! | `ID….new`, `ID….incoming`, `ID.allocating` | unfinished files |
//! | `admin.sock` | the admin socket, while the server runs |
//!
//! `ID` is the id of a member. Files with other names are never touched.
//!
//! A *server* is an entry in the configuration, identified by its pid. It takes part in Raft as a
//! *member*, which has its own random id, vote and log. A member whose files are corrupt may have
//! forgotten a vote or an entry, so it must never run again. The server then continues as a new
//! member, and makes that switch atomically by replacing the file `identity`. The old member's
//! files may hold the last copy of an entry. They are therefore kept until the new member has
//! caught up and has been given the server's configured role.

mod directory;
mod error;
mod files;
mod identity;
mod import;
mod inspect;
mod log;
mod log_maintenance;
mod names;
mod open;
mod program;
pub(crate) mod record;
mod recovery;
mod salvage;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(dead_code, reason = "the tests of this module use more of it"))]
mod simulated;
mod snapshots;
#[cfg(test)]
mod tests;

pub(crate) use directory::Directory;
pub(crate) use error::{OpenError, WriteError};
pub(crate) use files::{DiskSpace, Files};
pub(crate) use identity::read_pid;
pub(crate) use import::Import;
pub(crate) use inspect::{Inspection, Standing, inspect};
pub(crate) use log::history::{History, Retention};
pub(crate) use log::wal::Wal;
pub(crate) use log_maintenance::{DiskUsage, LogMaintenance};
pub(crate) use open::{Opened, Owner, Recovered, open};
pub(crate) use program::ProgramRecord;
#[cfg(any(test, feature = "testing"))]
pub(crate) use simulated::{DiskFault, SimulatedDisk, SimulatedFiles};
pub(crate) use snapshots::{Incoming, Outgoing, SnapshotStore, Verified};

/// Returns the cluster id that was most recently written to the member's files.
#[cfg(test)]
pub(crate) fn cluster_of(
    disk: &SimulatedDisk,
    member: crate::id::MemberId,
) -> Option<crate::id::ClusterId> {
    let files = names::MemberFiles::new(&disk.copy().start_process(), member);
    recovery::find_cluster(&files).unwrap()
}
