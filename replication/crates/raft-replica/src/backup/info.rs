//! The description of a backup.

use std::time::SystemTime;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::manifest::Manifest;
use crate::id::{Index, MemberId};
use crate::membership::Member;
use crate::position::LogPosition;
use crate::timestamp::{MAX_TIME_AHEAD, Timestamp};

/// Describes a backup, or the readable part of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The server that the data comes from, or `None` if its identity file is unreadable.
    pub pid: Option<Pid>,
    /// The random id of its data directory.
    pub member_id: String,
    /// The random id of its cluster, or `None` if no entry is readable.
    pub cluster_id: Option<String>,
    /// The members at the last entry, in the order of their pids.
    pub members: Vec<BackupMember>,
    /// The snapshot includes all entries up to this position. If there is no snapshot, this is the
    /// default position, before the first entry.
    pub snapshot: LogPosition,
    /// The position of the last entry in the log.
    pub index: LogPosition,
    /// The term of the last entry.
    pub term: u64,
    /// The time of the last entry.
    pub time: SystemTime,
    /// The [version of the cluster](crate::Entry::version). Older programs refuse the data.
    pub version: u32,
    /// The size of the backup in bytes.
    pub size: u64,
    /// Describes the first corruption that was found in the data directory, if any. In that case,
    /// the server may have had entries after `index` that the backup lacks.
    pub corruption: Option<String>,
    /// The SHA-256 hash of the executable that has applied the commands after the snapshot, in
    /// hexadecimal. Another program could give these commands other results.
    ///
    /// This is `None` if the server could not record its program, or if the backup continues one
    /// from before an upgrade.
    pub program: Option<String>,
}

/// A member of the cluster that a backup comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupMember {
    /// The server.
    pub pid: Pid,
    /// The random id of its data directory.
    pub member_id: String,
    /// Whether it votes, and so counts towards a majority.
    pub voter: bool,
    /// The server's url, as recorded in the log.
    pub url: String,
}

impl BackupInfo {
    /// Returns whether the last entry is more than a minute ahead of the wall clock. To restore
    /// such a backup on this machine, you must choose the [time](super::RestoreTime) at which the
    /// new cluster continues.
    pub fn is_in_the_future(&self) -> bool {
        self.time > Timestamp::wall_clock().to_system_time() + MAX_TIME_AHEAD
    }

    pub(super) fn new(manifest: Manifest, size: u64) -> Self {
        let Manifest {
            pid,
            member,
            snapshot,
            last,
            time,
            membership,
            version,
            corruption,
            program,
        } = manifest;
        let describe = |(&id, &Member { pid, .. }): (&MemberId, &Member)| {
            let url = membership.address(pid)?.url.clone();
            Some(BackupMember {
                pid,
                member_id: id.to_string(),
                voter: membership.is_voter(id),
                url,
            })
        };
        let mut members: Vec<_> = membership.members.iter().filter_map(describe).collect();
        members.sort_by_key(|member| member.pid);
        Self {
            pid,
            member_id: member.to_string(),
            cluster_id: (last.index > Index::ZERO)
                .then(|| format!("{:016x}", membership.cluster.0)),
            members,
            snapshot: snapshot.unwrap_or_default().index.position(),
            index: last.index.position(),
            term: last.term.0,
            time: time.to_system_time(),
            version,
            size,
            corruption,
            program: program.map(|hash| hash.to_string()),
        }
    }
}
