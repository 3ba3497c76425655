//! Exposes the decoder for request bodies to the fuzz targets in `fuzz/`. This module is not part of the public API.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::{Format, Payload};

/// Decodes a body as JSON and as MessagePack. Returns the values that a server would accept.
pub fn decode<T: Serialize + DeserializeOwned>(body: &[u8]) -> Vec<T> {
    let bytes = Bytes::copy_from_slice(body);
    let payloads = Format::ALL.map(|format| Payload { format, bytes: bytes.clone() });
    payloads.iter().filter_map(|payload| payload.decode().ok()).collect()
}
