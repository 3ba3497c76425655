//! The ids of commands.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::{NoContext, Timestamp, Uuid, Variant, Version};

/// Identifies a command. The service applies at most one command with this id.
///
/// It is a UUIDv7 (RFC 9562), which begins with the time of its creation. [`Client::new_id`](crate::Client::new_id)
/// returns a new one. Store it as text or with `serde`.
///
/// ```
/// let id: raft_service_client::RequestId = "019b7851-5a00-7cc3-98c4-dc0c0c07398f".parse()?;
/// assert_eq!(id.to_string(), "019b7851-5a00-7cc3-98c4-dc0c0c07398f");
/// # Ok::<(), raft_service_client::InvalidRequestId>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Uuid", into = "Uuid")]
pub struct RequestId(Uuid);

/// The value is not a UUIDv7.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a request id must be a UUIDv7, such as 019b7851-5a00-7cc3-98c4-dc0c0c07398f")]
#[non_exhaustive]
pub struct InvalidRequestId;

impl RequestId {
    /// Returns a random id whose timestamp is `time`, measured since 1970.
    pub(crate) fn at(time: Duration) -> Self {
        let timestamp = Timestamp::from_unix(NoContext, time.as_secs(), time.subsec_nanos());
        Self(Uuid::new_v7(timestamp))
    }

    /// Returns the id's time since 1970, in whole milliseconds.
    pub(crate) fn time(self) -> Duration {
        let (high_bits, _) = self.0.as_u64_pair();
        Duration::from_millis(high_bits >> 16)
    }
}

impl TryFrom<Uuid> for RequestId {
    type Error = InvalidRequestId;

    fn try_from(uuid: Uuid) -> Result<Self, InvalidRequestId> {
        // Accept only a UUIDv7, as the service does.
        match (uuid.get_variant(), uuid.get_version()) {
            (Variant::RFC4122, Some(Version::SortRand)) => Ok(Self(uuid)),
            _ => Err(InvalidRequestId),
        }
    }
}

impl From<RequestId> for Uuid {
    fn from(id: RequestId) -> Self {
        id.0
    }
}

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    fn from_str(text: &str) -> Result<Self, InvalidRequestId> {
        let uuid = Uuid::try_parse(text).map_err(|_| InvalidRequestId)?;
        Self::try_from(uuid)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
