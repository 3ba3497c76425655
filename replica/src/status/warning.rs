//! Conditions that need an operator, although the server still serves.

use std::fmt;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::list;

/// A condition that needs attention, although the server still serves.
///
/// The cause of a warning often hits all servers together. So unlike a [`Problem`](crate::Problem), it fails neither
/// [`ready`](crate::Replica::ready) nor [`can_stop`](crate::Replica::can_stop). Otherwise a load balancer would drop
/// all servers, and an operator could not roll out the cure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Warning {
    /// These listed voters have no vote yet, since they join or rejoin. A response means only that a majority of the
    /// other voters has the command on disk.
    FewerVoters(Vec<Pid>),
    /// These servers have responded differently than this one, and the cluster has marked neither side as
    /// [diverged](crate::Problem::Diverged). Their programs have different versions, or no quorum agrees, or too few
    /// voters would stay unmarked.
    DifferentResponses(Vec<Pid>),
    /// The last snapshot has failed for this reason: see [`State`](crate::State#failed-snapshots). The server keeps its
    /// log, which grows up to its limit. It tries again after ten election timeouts, and a good snapshot ends the warning.
    SnapshotFailed(String),
    /// The last snapshot of this process was not decoded, since a second state might not have fit in memory. So it is
    /// unknown whether the server can start from it.
    SnapshotUnchecked,
    /// The last snapshot of this process has turned `Some(None)` or `Some(())` into `None`, within this field or type.
    /// A server that loads the snapshot has another state than the others.
    SnapshotChangesValue(String),
    /// A read transaction of a machine on disk was open during the last two checkpoints. The database reuses no page
    /// meanwhile, so its file grows. The first checkpoint after the end of that transaction ends the warning.
    OldReadTransaction,
    /// The disk of this server is close to its reserve. The server takes snapshots more often.
    DiskLow,
    /// The disk of this server has reached its reserve, which includes the room for the next snapshot.
    DiskShort,
    /// The log of this server has reached its reserve, since snapshots fail or take too long.
    LogFull,
    /// These voters lack disk space or working snapshots, and the other responding voters are no quorum. Commands fail with
    /// [`NoSpace`](crate::ProposeError::NoSpace), unless they [free space](crate::StateMachine::frees_space).
    NoSpace(Vec<Pid>),
    /// The [time of the log](crate::Entry::time) is more than 5 s ahead of the clocks of a quorum.
    ///
    /// The leader reports this. A follower does so only if it forms such a quorum with the leader.
    TimeAhead {
        /// How far the time is ahead, rounded to a multiple of 5 s.
        seconds: u64,
    },
}

impl Warning {
    /// Returns a name for the variant, such as `fewer_voters`. It is the label `kind` in the metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::FewerVoters(_) => "fewer_voters",
            Self::DifferentResponses(_) => "different_responses",
            Self::SnapshotFailed(_) => "snapshot_failed",
            Self::SnapshotUnchecked => "snapshot_unchecked",
            Self::SnapshotChangesValue(_) => "snapshot_changes_value",
            Self::OldReadTransaction => "old_read_transaction",
            Self::DiskLow => "disk_low",
            Self::DiskShort => "disk_short",
            Self::LogFull => "log_full",
            Self::NoSpace(_) => "no_space",
            Self::TimeAhead { .. } => "time_ahead",
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DifferentResponses(pids) => write!(
                f,
                "the responses differ from those of {}: `apply` is not deterministic, or differs between the versions",
                list(pids)
            ),
            Self::FewerVoters(pids) => write!(
                f,
                "fewer voters than listed: commands are committed without {}, so fewer disks have them",
                list(pids)
            ),
            Self::SnapshotFailed(cause) => write!(f, "snapshots fail, so the log grows: {cause}"),
            Self::SnapshotUnchecked => f.write_str(
                "the last snapshot was not checked, since a second state may not fit in memory; add memory",
            ),
            Self::SnapshotChangesValue(within) => write!(
                f,
                "snapshots turn `Some(None)` or `Some(())` in `{within}` into `None`; use an enum of your own"
            ),
            Self::OldReadTransaction => f.write_str(
                "an old read transaction makes the database grow; keep no table after the closure of a read",
            ),
            Self::DiskLow => f.write_str("the space on the disk runs low; enlarge it, or delete data"),
            Self::DiskShort => f.write_str("the disk is short of space, and has only its reserve left; enlarge it, or delete data"),
            Self::LogFull => f.write_str("the log is short of space, since snapshots fail or take too long"),
            Self::NoSpace(pids) => write!(f, "commands fail unless they free space, because of the shortage on {}", list(pids)),
            Self::TimeAhead { seconds } => write!(
                f,
                "the time of the log is {seconds} s ahead of the clocks of a majority: check these clocks; if they \
                 are right, only a restore with `--reset-time` sets the time back"
            ),
        }
    }
}
