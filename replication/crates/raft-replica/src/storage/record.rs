//! A *record* is an encoded value, preceded by its checksum and its size. Both numbers are
//! little-endian.
//!
//! | offset | size | content |
//! |---|---|---|
//! | 0 | 8 | XXH3-64 of the value. Its seed ties the record to its place |
//! | 8 | 8 | the size of the value |
//! | 16 | | the [encoded](crate::encoding) value |
//!
//! # Invariant
//!
//! **Only bytes with a correct checksum are decoded.** An encoded value is never empty, so a run of
//! zeros is never a valid record, whatever the seed is.

use std::io::{self, Read};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::encoding;

const PREFIX: usize = 16;

/// An intact record.
#[derive(Debug)]
pub(crate) struct Record<T> {
    pub value: T,
    pub checksum: u64,
}

/// Appends a record to a buffer. Returns its checksum.
pub(crate) fn append(value: &impl Serialize, seed: u64, buffer: &mut Vec<u8>) -> u64 {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; PREFIX]);
    encoding::encode(value, buffer);
    let (prefix, value) = buffer[start..].split_at_mut(PREFIX);
    assert!(!value.is_empty(), "an empty record could not be read");
    let checksum = xxh3_64_with_seed(value, seed);
    prefix[..8].copy_from_slice(&checksum.to_le_bytes());
    prefix[8..].copy_from_slice(&(value.len() as u64).to_le_bytes());
    checksum
}

pub(crate) fn to_vec(value: &impl Serialize, seed: u64) -> Vec<u8> {
    let mut buffer = Vec::new();
    append(value, seed, &mut buffer);
    buffer
}

/// Decodes the record at the start of `bytes`, and advances `bytes` past it. Returns `None` if the
/// record is not intact.
pub(crate) fn take<T: DeserializeOwned>(bytes: &mut &[u8], seed: u64) -> Option<Record<T>> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let (size, rest) = rest.split_first_chunk()?;
    let size = usize::try_from(u64::from_le_bytes(*size)).ok()?;
    let (value, rest) = rest.split_at_checked(size)?;
    let checksum = u64::from_le_bytes(*checksum);
    if value.is_empty() || xxh3_64_with_seed(value, seed) != checksum {
        return None;
    }
    *bytes = rest;
    // Decode from a copy of just this record. Decoded entries keep a reference to the buffer that
    // they were decoded from, so sharing the caller's buffer would keep a whole segment in memory.
    let copy = Bytes::copy_from_slice(value);
    let value = encoding::decode(&copy).ok()?;
    Some(Record { value, checksum })
}

/// Returns the value of the record at the start of `bytes`, or `None` if the record is not intact.
pub(crate) fn read<T: DeserializeOwned>(mut bytes: &[u8], seed: u64) -> Option<T> {
    let record = take(&mut bytes, seed)?;
    Some(record.value)
}

/// Appends the next record of a stream to a buffer, without verifying it. Reads at most `max_bytes`
/// of the value, since the size field may be corrupt.
pub(crate) fn fetch(from: &mut impl Read, max_bytes: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
    from.take(PREFIX as u64).read_to_end(buffer)?;
    let size = buffer.last_chunk().map_or(0, |size| u64::from_le_bytes(*size));
    from.take(size.min(max_bytes)).read_to_end(buffer)?;
    Ok(())
}
