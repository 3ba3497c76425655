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
}

impl Warning {
    /// Returns a name for the variant, such as `fewer_voters`. It is the label `kind` in the metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::FewerVoters(_) => "fewer_voters",
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FewerVoters(pids) => write!(
                f,
                "fewer voters than listed: commands are committed without {}, so fewer disks have them",
                list(pids)
            ),
        }
    }
}
