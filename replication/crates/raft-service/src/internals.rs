//! Exposes the decoder for request bodies to the fuzz targets in `replication/fuzz/`. This module
//! is not part of the public API.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::{Format, RequestBody};

/// Decodes a body as JSON and as MessagePack. Returns the values that a server would accept.
pub fn decode<T: Serialize + DeserializeOwned>(body: &[u8]) -> Vec<T> {
    let bytes = Bytes::copy_from_slice(body);
    let bodies = Format::ALL.map(|format| RequestBody { format, bytes: bytes.clone() });
    bodies.iter().filter_map(|body| body.decode().ok()).collect()
}
