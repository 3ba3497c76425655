//! Backups, and new clusters that continue from them.
//!
//! A backup is one checksummed stream with a snapshot and the entries after it. These functions do
//! not decode its content, so they need none of your types.
//! [`Replica::backup`](crate::Replica::backup) writes the backup of a running server.
//!
//! A backup is not encrypted. Besides the state, it contains the secret from which the cluster
//! derives each [`Entry::seed`](crate::Entry::seed), including future ones.
//!
//! If a majority of the servers has lost its data, back up one of the remaining data directories,
//! and start a new cluster from that backup:
//!
//! ```no_run
//! use std::fs::File;
//! use std::path::Path;
//!
//! use raft_replica::{Config, Pid, backup};
//!
//! let info = backup::from_directory(Path::new("old/3"), File::create_new("orders.backup")?)?;
//! println!("the backup reaches entry {} of term {}", info.index, info.term);
//!
//! let config = Config::load("config.json")?;
//! backup::restore(File::open("orders.backup")?, Path::new("data/1"), &config, Pid::new(1))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! To undo a mistake, find it with `raftctl log`, and restore the log
//! [before](RestoreOptions::before) it.

// The hidden items of this module exist for `raftctl`. They are not part of the API, and may change
// in any version.

mod base;
mod commands;
mod cut;
mod error;
#[cfg(all(test, feature = "testing"))]
pub(crate) mod forgery;
mod format;
mod info;
mod manifest;
mod new_cluster;
mod reencoded;
mod restore;
mod source;
#[cfg(test)]
mod tests;
mod validator;

use std::io::{self, Read, Write};
use std::path::Path;

use raft_cluster::{Config, Pid};

#[doc(hidden)]
pub use self::commands::{LoggedCommand, LoggedCommands};
pub use self::error::BackupError;
pub(crate) use self::format::Reader;
pub use self::info::{BackupInfo, BackupMember};
#[cfg(any(all(test, feature = "testing"), feature = "internals"))]
pub(crate) use self::new_cluster::NewCluster;
#[cfg(all(test, feature = "testing"))]
pub(crate) use self::new_cluster::Prepared;
pub use self::new_cluster::RestoreTime;
#[doc(hidden)]
pub use self::reencoded::Reencoded;
pub use self::restore::{PreparedRestore, RestoreOptions};
pub(crate) use self::source::{LogExcerpt, Source};
#[doc(hidden)]
pub use crate::machine::CommandOutcome;
pub use crate::machine::Rehearsal;
use crate::machine::RequestLimits;
use crate::program::ProgramHash;
use crate::storage::{self, Directory};

/// Writes a backup of a stopped server. Its directory may be read-only or corrupt, and stays
/// unchanged.
///
/// The backup contains all readable commands, even those that were never answered. It lacks
/// answered commands that this server had not received. If you have several directories to choose
/// from, take the one whose backup has the greatest [`term`](BackupInfo::term), and among those,
/// the greatest [`index`](BackupInfo::index).
///
/// The snapshot is streamed. The entries after it are held in memory, as they are in a running
/// server. If the snapshot is lost, but old log segments still contain the entries that it
/// replaced, the backup contains those entries instead.
///
/// # Errors
///
/// Fails if the directory is in use, contains nothing readable or is [no longer a
/// member](BackupError::Stale), or if a write fails. Discard the output then.
pub fn from_directory(directory: &Path, to: impl Write) -> Result<BackupInfo, BackupError> {
    let locked = Directory::open_read_only(directory)?;
    let source = Source::stopped(locked.clone())?;
    source.require_data()?.require_member()?.write(to)
}

/// Like [`from_directory`], but also accepts a directory that is no longer a member.
///
/// A directory is stale if its server was removed or evicted, or if the server began to rejoin
/// after corruption and still keeps its old files. Use this only if no better copy is left.
///
/// # Errors
///
/// Fails if the directory is in use or contains nothing readable, or if a write fails. Discard the
/// output then.
#[doc(hidden)]
pub fn from_stale_directory(directory: &Path, to: impl Write) -> Result<BackupInfo, BackupError> {
    let locked = Directory::open_read_only(directory)?;
    let source = Source::stopped(locked.clone())?;
    source.require_data()?.write(to)
}

/// Like [`from_directory`], but continues an earlier backup of the same cluster.
///
/// The result is a complete backup: the snapshot and the entries of `base`, followed by all later
/// entries of this server. A restore can therefore go back to the point
/// [before](RestoreOptions::before) a command, even if the server has already compacted that
/// command into its snapshot. Entries at the end of `base` that the cluster has overwritten are
/// left out. For a running server, use
/// [`Client::backup_with_base`](crate::admin::Client::backup_with_base).
///
/// # Errors
///
/// As for [`from_directory`]. Also if the base is [unreadable](BackupError::Base), comes from
/// [another cluster](BackupError::OtherCluster), is [too old](BackupError::Gap) for the server's
/// history, or is [newer](BackupError::BehindBase) than its log.
#[doc(hidden)]
pub fn from_directory_with_base(
    directory: &Path,
    base: impl Read,
    to: impl Write,
) -> Result<BackupInfo, BackupError> {
    let locked = Directory::open_read_only(directory)?;
    let source = Source::stopped(locked.clone())?;
    source.require_data()?.require_member()?.write_with_base(base, locked, to)
}

/// Verifies the directory of a stopped server, and describes the backup that it would produce.
///
/// # Errors
///
/// Fails if the directory is in use, is empty or cannot be opened.
/// [Corruption](BackupInfo::corruption) is not an error, even if the disk reports it as a read
/// error.
#[doc(hidden)]
pub fn inspect_directory(directory: &Path) -> Result<BackupInfo, BackupError> {
    let locked = Directory::open_read_only(directory)?;
    Source::stopped(locked.clone())?.write(io::sink())
}

/// Returns the server that owns a data directory, or `None` if its identity file is corrupt. Unlike
/// [`inspect_directory`], this reads only that small file, and also works while the server runs.
///
/// # Errors
///
/// Fails if the file is missing, cannot be read, or has an unknown format.
#[doc(hidden)]
pub fn directory_pid(directory: &Path) -> Result<Option<Pid>, BackupError> {
    Ok(storage::read_pid(directory)?)
}

/// Returns the hash of an executable, as it appears in [`BackupInfo::program`].
///
/// # Errors
///
/// Fails if the file cannot be read.
#[doc(hidden)]
pub fn program_hash(executable: &Path) -> io::Result<String> {
    Ok(ProgramHash::of(executable)?.to_string())
}

/// Reads a backup to its end, and checks it as [`restore`] does: its checksums, and that a server
/// can start from it.
///
/// This function does not know your types, so only starting a server shows whether your program can
/// decode the state and the commands. A restore also checks the new configuration and the
/// [time](BackupInfo::is_in_the_future).
///
/// # Errors
///
/// Fails if the backup is corrupt, incomplete or invalid, or cannot be read.
pub fn verify(from: impl Read) -> Result<BackupInfo, BackupError> {
    Reader::new(from)?.finish()
}

/// Returns the commands that follow the snapshot of a backup. It reads the backup as it goes, and
/// holds one batch at a time.
///
/// The list includes retries and refused commands. To determine each command's
/// [outcome](LoggedCommand::outcome), this function replays the table of request ids.
///
/// The backup of a stopped server may end with commands that were never committed. They get the
/// outcome that they would have after a restore.
///
/// ```no_run
/// use std::fs::File;
///
/// for logged in raft_replica::backup::commands(File::open("orders.backup")?)? {
///     let logged = logged?;
///     println!("command {} has {} bytes", logged.index, logged.command.len());
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// As for [`verify`]. The iterator returns the intact commands first, and then the error.
#[doc(hidden)]
pub fn commands<R: Read>(from: R) -> Result<LoggedCommands<R>, BackupError> {
    LoggedCommands::new(from, RequestLimits::default())
}

/// Restores a backup into an empty or missing data directory for server `pid`, which becomes the
/// first server of a new cluster. Returns a description of the backup.
///
/// Stop the old cluster first, and restore on one server only. Start the others with empty
/// directories, and they join. The new cluster keeps the version and the revoked keys of the old
/// one.
///
/// The new cluster applies the commands after the backup's snapshot again. `raftctl restore` checks
/// that the same [program](BackupInfo::program) will do so, but this function does not.
///
/// # Until the others join
///
/// Commands, deadlines and linearizable reads wait until a majority of the listed voters join and
/// are promoted. `reconfigure` and `backup` work, so you can shrink the list.
///
/// During that time, the new cluster admits no server as long as any listed server has the data of
/// another cluster. Its [status](crate::ConditionKind::ForeignCluster) names these servers. This
/// keeps a wiped server from joining a backup that was restored by mistake next to a working
/// cluster. The new cluster waits four election timeouts for servers that do not respond, so it
/// cannot detect a cluster that is unreachable for longer.
///
/// Give the new cluster another [name](Config::cluster) if a pid moves to another machine.
/// Otherwise the old machine may return as a second process with that pid. The other servers then
/// accept only the process that started last, and report the pid as
/// [cloned](crate::ConditionKind::DuplicatePid).
///
/// # Fencing tokens
///
/// Applications use [`Entry::index`](crate::Entry::index) as a fencing token, so a restored cluster
/// must not repeat an index. The index always continues above those in the backup. But the old
/// cluster may have handed out higher indexes after the backup was taken, and so may a cluster from
/// an earlier restore. To get above these too, the index jumps to the current time in nanoseconds
/// since 1970. That works if the clock of the restoring machine is correct now, and was not ahead
/// during any earlier restore. Other clocks and the time of the log do not matter.
///
/// Check the clock of the restoring machine first. If it is ahead, later restores can repeat
/// indexes until the true time catches up.
///
/// # Errors
///
/// See [`BackupError`]. A backup that is more than a minute in the future needs a [choice of the
/// time](RestoreOptions::time).
///
/// Nothing is changed after an error. After a crash, the directory is complete or still counts as
/// empty.
pub fn restore(
    from: impl Read,
    directory: &Path,
    config: &Config,
    pid: Pid,
) -> Result<BackupInfo, BackupError> {
    RestoreOptions::new().prepare(from, directory, config, pid)?.commit()
}
