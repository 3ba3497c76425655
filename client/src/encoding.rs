//! The bodies of requests and responses.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// Encodes a value in MessagePack. Fields have names, so a later version of the service can add some.
pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    rmp_serde::to_vec_named(value).map_err(|error| Error::Encode(error.into()))
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    rmp_serde::from_slice(body).map_err(|error| Error::Decode(error.into()))
}
