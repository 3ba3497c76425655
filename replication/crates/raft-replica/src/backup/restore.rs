//! Defines the options of a restore, and its two steps: prepare and commit.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use raft_cluster::{Config, Pid};

use super::cut::Extent;
use super::format::Reader;
use super::new_cluster::{NewCluster, Prepared, RestoreTime};
use super::{BackupError, BackupInfo};
use crate::id::{ClusterId, MemberId};
use crate::machine::RequestLimits;
use crate::membership::servers_of;
use crate::secret::Secret;
use crate::storage::{Directory, Owner};
use crate::timestamp::Timestamp;

/// Options for a [restore](super::restore), such as an earlier point in the log.
///
/// This example undoes the command with the index 93, and all later ones:
///
/// ```no_run
/// use std::fs::File;
/// use std::path::Path;
///
/// use raft_replica::backup::RestoreOptions;
/// use raft_replica::{Config, Pid};
///
/// let config = Config::load("config.json")?;
/// let file = File::open("orders.backup")?;
/// let restore = RestoreOptions::new().before(93).prepare(file, Path::new("data/1"), &config, Pid::new(1))?;
/// println!("this drops {} commands", restore.dropped_commands());
/// restore.commit()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[must_use = "the options do nothing until `prepare`"]
pub struct RestoreOptions {
    pub(crate) time: RestoreTime,
    pub(crate) extent: Extent,
}

impl RestoreOptions {
    /// Returns the options that [`restore`](super::restore) uses.
    pub fn new() -> Self {
        Self::default()
    }

    /// Chooses the time at which the log of the new cluster continues: that of the backup, or that
    /// of the wall clock.
    pub fn time(mut self, time: RestoreTime) -> Self {
        self.time = time;
        self
    }

    /// Drops the entry with this [`Entry::index`](crate::Entry::index), and all later ones. The
    /// entry must be in the backup, after its snapshot. This replaces an earlier call of
    /// [`without_state`](Self::without_state).
    ///
    /// **Clients may already have received responses to the dropped commands**, unless no server
    /// has ever applied this entry. Deadlines that fired from this entry on run again, and their
    /// [events](crate::Feed) get new ids.
    ///
    /// The version of the cluster returns to its value before the entry, so an older program may
    /// run again. Revoked keys, fencing tokens and the time still continue from the end of the
    /// backup.
    ///
    /// A client that repeats a dropped command with its request id gets
    /// [`Expired`](crate::ProposeError::Expired). The same holds for each older id that the new
    /// cluster does not know. A client can still send the same command with a new id.
    pub fn before(mut self, index: u64) -> Self {
        self.extent = Extent::Before(index);
        self
    }

    /// Drops the whole state. Use this to empty a cluster, or to migrate to a program that cannot
    /// load the old state: restore without the state, and then propose the old data as commands.
    /// This replaces an earlier call of [`before`](Self::before).
    ///
    /// Unlike a cluster that bootstraps, the new one continues `Entry::index` and `Entry::time`
    /// from the end of the backup, so it repeats no id or fencing token of the copied state. It
    /// keeps the version and the revoked keys, and answers the request ids of the old cluster with
    /// [`Expired`](crate::ProposeError::Expired) instead of applying their commands again.
    pub fn without_state(mut self) -> Self {
        self.extent = Extent::NoState;
        self
    }

    /// Verifies a backup, and writes its content into an empty or missing directory for server
    /// `pid`. The directory still counts as empty until you [commit](PreparedRestore::commit) the
    /// result.
    ///
    /// # Errors
    ///
    /// As for [`restore`](super::restore). A backup that lacks the entry of
    /// [`before`](Self::before) gives [`InSnapshot`](BackupError::InSnapshot) or
    /// [`NoSuchEntry`](BackupError::NoSuchEntry).
    pub fn prepare(
        self,
        from: impl Read,
        directory: &Path,
        config: &Config,
        pid: Pid,
    ) -> Result<PreparedRestore, BackupError> {
        let random = || getrandom::u64().map_err(|error| BackupError::Random(error.into()));
        let backup = Reader::new(from)?;
        let cluster = NewCluster {
            id: ClusterId(random()?),
            secret: Secret::generate().map_err(BackupError::Random)?,
            first: Owner {
                pid,
                cluster_name: config.cluster().map(str::to_owned),
                new_member: MemberId(random()?),
                listed_servers: config.pids().len(),
            },
            target: servers_of(config)?,
            wall_clock: Timestamp::wall_clock(),
            time: self.time,
            extent: self.extent,
            request_limits: RequestLimits::default(),
        };
        let created = CreatedDirectories::needed_for(directory);
        let prepared = cluster.prepare(backup, Directory::open(directory)?)?;
        Ok(PreparedRestore { prepared, created })
    }
}

/// A restore that has written its files, and takes effect when you [commit](Self::commit) it.
/// Dropping it removes everything that it wrote.
#[derive(Debug)]
#[must_use = "the directory counts as empty until `commit`"]
pub struct PreparedRestore {
    /// This field must be declared before `created`. Fields are dropped in order, and the files
    /// must be removed before the directories that contain them.
    prepared: Prepared<Directory>,
    created: CreatedDirectories,
}

impl PreparedRestore {
    /// Returns how many [applied](super::CommandOutcome::Applied) commands
    /// [`before`](RestoreOptions::before) drops.
    pub fn dropped_commands(&self) -> u64 {
        self.prepared.commands.dropped
    }

    /// Returns whether the new cluster will apply commands of the backup again. If so, start it
    /// with the [program](BackupInfo::program) that has applied them before, or clients may find
    /// other results than they were given.
    pub fn replays_commands(&self) -> bool {
        self.prepared.commands.are_replayed
    }

    /// Describes the whole backup.
    pub fn info(&self) -> &BackupInfo {
        &self.prepared.info
    }

    /// Completes the restore in one atomic step, and describes the whole backup.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written. In that case, nothing is changed.
    pub fn commit(mut self) -> Result<BackupInfo, BackupError> {
        let info = self.prepared.commit()?;
        self.created.keep();
        Ok(info)
    }
}

/// The directories that a restore creates, innermost first. Dropping this value removes them,
/// unless `keep` was called.
#[derive(Debug)]
struct CreatedDirectories(Vec<PathBuf>);

impl CreatedDirectories {
    fn needed_for(directory: &Path) -> Self {
        let missing = directory.ancestors().take_while(|path| !path.exists());
        Self(missing.map(Path::to_owned).collect())
    }

    fn keep(&mut self) {
        self.0.clear();
    }
}

impl Drop for CreatedDirectories {
    fn drop(&mut self) {
        for path in &self.0 {
            // Ignore the error, because a leftover empty directory does no harm.
            if fs::remove_dir(path).is_err() {
                break;
            }
        }
    }
}
