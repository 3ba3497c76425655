//! Request ids, which make retries of a command idempotent.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use uuid::{NoContext, Uuid, Variant, Version};

/// The time of an id counts milliseconds in 48 bits. That reaches the year 10889.
const MAX_TIME: Duration = Duration::from_millis((1 << 48) - 1);

/// Identifies a command across all calls of `propose_once`. A cluster applies at most one command
/// with this id.
///
/// An id is a version 7 UUID ([RFC 9562](https://www.rfc-editor.org/rfc/rfc9562#section-5.7)): a
/// time in milliseconds, and random bits. Clients in any language can therefore create one. Its
/// text and its JSON are those of a UUID.
///
/// The timestamp lets the cluster forget old ids safely, because it can recognize and refuse an id
/// that is too old to be remembered. Create an id right before the first attempt, and use it for
/// one command only.
///
/// ```
/// # use raft_shared::RequestId;
/// let id = RequestId::new();
/// assert_eq!(id.to_string().parse(), Ok(id));
///
/// let version_4 = "919108f7-52d1-4320-9bac-f847db4148a8";
/// assert!(version_4.parse::<RequestId>().is_err());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Uuid", into = "Uuid")]
pub struct RequestId(Uuid);

/// The error returned when a string or a UUID is not a valid [`RequestId`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a request id must be a version 7 UUID, such as 017f22e2-79b0-7cc3-98c4-dc0c0c07398f")]
#[non_exhaustive]
pub struct InvalidRequestId;

crate::print_with_causes!(InvalidRequestId);

impl RequestId {
    /// Returns a random id with the time of this machine's wall clock. A client of a service should
    /// call `Client::new_id` instead, which does not depend on that clock.
    ///
    /// # Panics
    ///
    /// Panics if the operating system cannot provide random numbers.
    #[expect(clippy::new_without_default, reason = "no two ids are equal, so none is the default")]
    #[expect(clippy::disallowed_methods, reason = "an id carries the time of day")]
    pub fn new() -> Self {
        Self::at(SystemTime::now())
    }

    /// Returns a random id with a given time, such as that of the cluster
    /// (`Replica::cluster_time`). The time is clamped to the years from 1970 to 10889.
    ///
    /// # Panics
    ///
    /// Panics if the operating system cannot provide random numbers.
    pub fn at(time: SystemTime) -> Self {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let time = since_epoch.min(MAX_TIME);
        let time = uuid::Timestamp::from_unix(NoContext, time.as_secs(), time.subsec_nanos());
        Self(Uuid::new_v7(time))
    }

    /// Returns the smallest id with this time since 1970.
    #[doc(hidden)]
    pub fn first_at(time: Duration) -> Self {
        Self::from_parts(time, [0; 10])
    }

    /// Returns the id with this time since 1970 and these random bits.
    #[doc(hidden)]
    pub fn from_parts(time: Duration, random: [u8; 10]) -> Self {
        let milliseconds = time.min(MAX_TIME).as_millis() as u64;
        Self(uuid::Builder::from_unix_timestamp_millis(milliseconds, &random).into_uuid())
    }

    /// Returns the id's time since 1970, in whole milliseconds. Ids are ordered by it first.
    #[doc(hidden)]
    pub fn time(self) -> Duration {
        let (first_half, _) = self.0.as_u64_pair();
        Duration::from_millis(first_half >> 16)
    }
}

impl TryFrom<Uuid> for RequestId {
    type Error = InvalidRequestId;

    fn try_from(uuid: Uuid) -> Result<Self, InvalidRequestId> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 9562, appendix A.6, and its time.
    const EXAMPLE: &str = "017f22e2-79b0-7cc3-98c4-dc0c0c07398f";
    const TIME: Duration = Duration::from_secs(1_645_557_742);

    #[test]
    fn an_id_has_the_time_of_its_uuid() {
        assert_eq!(EXAMPLE.parse::<RequestId>().unwrap().time(), TIME);
        assert_eq!(RequestId::at(SystemTime::UNIX_EPOCH + TIME).time(), TIME);
        assert_eq!(RequestId::from_parts(TIME, [0xff; 10]).time(), TIME);

        let too_late = RequestId::at(SystemTime::UNIX_EPOCH + 2 * MAX_TIME);
        assert_eq!(too_late.time(), MAX_TIME);
    }

    #[test]
    fn json_has_the_text_of_an_id_and_refuses_other_uuids() {
        let json = format!("\"{EXAMPLE}\"");
        let id: RequestId = serde_json::from_str(&json).unwrap();
        assert_eq!(serde_json::to_string(&id).unwrap(), json);
        assert!(serde_json::from_str::<RequestId>(&json.replace("-7cc3", "-4cc3")).is_err());
    }
}
