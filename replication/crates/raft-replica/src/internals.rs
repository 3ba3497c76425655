//! Opens restores to `replication/fuzz/`. This is not part of the API.

use std::collections::BTreeSet;

use raft_cluster::Pid;

use crate::backup::{BackupError, NewCluster, Reader, RestoreOptions, Source};
use crate::id::{ClusterId, MemberId};
use crate::machine::RequestLimits;
use crate::membership::{Address, Suffrage};
use crate::secret::Secret;
use crate::storage::{Owner, SimulatedDisk};
use crate::timestamp::Timestamp;

const PID: Pid = Pid::new(1);
const SEGMENT_BYTES: u64 = 4 << 10;

/// A day in January 2027.
const WALL_CLOCK: Timestamp = Timestamp(1_800_000_000_000_000);

/// A simulated data directory that a restore has filled. A real one would be too slow, since it
/// takes 16 MiB for its log.
#[derive(Debug)]
pub struct Restored {
    disk: SimulatedDisk,
    /// How many applied commands the restore dropped.
    pub dropped_commands: u64,
}

impl Restored {
    /// Restores a backup as the only server of a new cluster.
    ///
    /// # Errors
    ///
    /// As for [`RestoreOptions::prepare`].
    pub fn new(backup: &[u8], options: RestoreOptions) -> Result<Self, BackupError> {
        let backup = Reader::new(backup)?;
        let first = Owner {
            pid: PID,
            cluster_name: None,
            new_member: MemberId(0x5eed_0001),
            listed_servers: 1,
        };
        let url = "tcp://127.0.0.1:7001".to_owned();
        let address = Address { url, keys: BTreeSet::new(), suffrage: Suffrage::Voter };
        let cluster = NewCluster {
            id: ClusterId(0x5eed_0002),
            secret: Secret::simulated(0),
            first,
            target: [(PID, address)].into(),
            wall_clock: WALL_CLOCK,
            time: options.time,
            extent: options.extent,
            request_limits: RequestLimits::default(),
        };
        let disk = SimulatedDisk::new(SEGMENT_BYTES);
        let prepared = cluster.prepare(backup, disk.start_process())?;
        let dropped_commands = prepared.commands.dropped;
        prepared.commit()?;
        Ok(Self { disk, dropped_commands })
    }

    /// Returns a backup of the directory.
    ///
    /// # Errors
    ///
    /// If the directory is unreadable.
    pub fn backup(&self) -> Result<Vec<u8>, BackupError> {
        let mut backup = Vec::new();
        Source::stopped(self.disk.start_process())?.write(&mut backup)?;
        Ok(backup)
    }
}
