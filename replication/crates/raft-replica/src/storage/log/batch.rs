//! A batch is the unit that the log writes and syncs.
//!
//! | size | content |
//! |---|---|
//! | 16 | the [`Frame`] |
//! | | a [record] with the [`BatchHeader`] |
//! | | a record with the entries. An entry replaces all earlier ones from its index on |
//! | 1 to 16 | bytes `0xff`, up to a multiple of 16 |
//!
//! The checksums link the batches into a chain. The checksum of a header is seeded with the member
//! id, and the checksum of the entries is seeded with the checksum of their header. The next
//! batch's header then stores the checksum of the entries. Recovery can thus detect a batch that is
//! missing, is stale, or belongs to another member.
//!
//! # Torn or corrupt
//!
//! A power cut during a write leaves a *torn* batch, which was never acknowledged and may be
//! dropped. A *corrupt* batch may have been acknowledged, so recovery must tell the two apart.
//!
//! A *part* is the piece of a batch that lies in one sector. The log writes a batch only over
//! zeros, and a disk writes each sector atomically. After a power cut, each part is therefore
//! either complete or all zeros (compare etcd's `isTornEntry`).
//!
//! - A frame never spans two sectors, since batches begin at multiples of its size. A torn batch
//!   thus begins either with an intact frame, or with a part that is all zeros.
//! - A part of zeros does not prove a tear, because commands can contain zeros too. The frame
//!   therefore records how many parts were all zeros when the batch was written. A torn batch
//!   contains more such parts than its frame says.
//! - The last part may be only a few bytes long. It always ends with the filler `0xff`, so a single
//!   flipped bit cannot turn it into zeros and make corruption look like a tear.
//!
//! Any other unreadable batch is corrupt.

use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::entry::{HardState, LogEntry};
use crate::id::{ClusterId, LogId, MemberId};
use crate::storage::files::{File, SECTOR};
use crate::storage::record;

/// The size in bytes of the `Frame` at the start of each batch. The offset and the size of each
/// batch are multiples of it.
const FRAME: usize = 16;

const FILLER: u8 = 0xff;

/// An upper bound for the size in bytes of an encoded `BatchHeader`, including the checksum and the
/// length that precede it.
const MAX_HEADER: usize = 128;

/// The header of a batch. Every batch repeats all the state that recovery needs, so older segments
/// can be deleted, and recovery can begin at any segment.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BatchHeader {
    /// The position of the batch in the log. Each log begins with an empty batch whose number is 0.
    pub number: u64,
    /// The checksum of the previous batch.
    #[serde(with = "postcard::fixint::le")]
    pub previous: u64,
    pub cluster: Option<ClusterId>,
    pub state: HardState,
    /// The last entry of the log before this batch.
    pub last: LogId,
    /// The last entry of the latest snapshot.
    pub snapshot: LogId,
}

/// Describes a batch in a segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchInfo {
    pub header: BatchHeader,
    pub checksum: u64,
    pub range: Range<usize>,
}

/// A batch that was read from a segment file and decoded.
#[derive(Debug)]
pub(crate) struct StoredEntries {
    pub header: BatchHeader,
    pub entries: Vec<LogEntry>,
    /// The size of the whole batch in bytes.
    pub size: u64,
}

/// The first 16 bytes of a batch. Recovery uses them to tell whether the rest of the batch was
/// written completely. On disk, the two fields are followed by the first 4 bytes of their XXH3-64
/// checksum. All numbers are little-endian.
#[derive(Clone, Copy, Debug)]
struct Frame {
    /// The size of the whole batch in bytes.
    size: u64,
    /// How many of the batch's sectors, not counting the first, contained only zeros when the batch
    /// was written. A sector that never reached the disk also reads as zeros, so if recovery counts
    /// more such sectors, a power cut has interrupted the write.
    zero_parts: u32,
}

impl BatchHeader {
    /// Encodes a batch into the empty buffer `to`, and returns the batch's checksum. The first 16
    /// bytes, the [`Frame`], are left blank, because they depend on the batch's offset in the
    /// segment. The caller must fill them in with [`seal`] once it knows the offset.
    pub(crate) fn encode(&self, member: MemberId, entries: &[LogEntry], to: &mut Vec<u8>) -> u64 {
        assert!(to.is_empty(), "the batch before is not synced");
        to.resize(FRAME, 0);
        let seed = record::append(self, member.0, to);
        let checksum = record::append(&entries, seed, to);
        let size = (to.len() + 1).next_multiple_of(FRAME);
        to.resize(size, FILLER);
        checksum
    }
}

/// Fills in the `Frame` at the start of an encoded batch that will be written at `offset` in its
/// segment. The offset matters because the frame counts the batch's all-zero sectors, and the
/// offset determines where the sector boundaries fall.
pub(crate) fn seal(batch: &mut [u8], offset: u64, member: MemberId) {
    assert!(offset.is_multiple_of(FRAME as u64), "a frame at byte {offset} could span two sectors");
    let frame = Frame { size: batch.len() as u64, zero_parts: count_zero_parts(batch, offset) };
    batch[..FRAME].copy_from_slice(&frame.encode(member));
}

/// Returns the batch at an offset of a segment, if it is intact.
pub(crate) fn decode(
    segment: &[u8],
    start: usize,
    member: MemberId,
) -> Option<(BatchInfo, Vec<LogEntry>)> {
    let bytes = segment.get(start..)?;
    let frame = Frame::decode(bytes, member)?;
    let size = usize::try_from(frame.size).ok()?;
    let mut rest = bytes.get(FRAME..size)?;
    let header = record::take(&mut rest, member.0)?;
    let entries = record::take(&mut rest, header.checksum)?;
    if size % FRAME != 0 || rest.iter().any(|byte| *byte != FILLER) {
        return None;
    }
    let batch =
        BatchInfo { header: header.value, checksum: entries.checksum, range: start..start + size };
    Some((batch, entries.value))
}

/// Reads the batch at an offset of a segment, if it is intact.
pub(crate) fn read(
    file: &impl File,
    offset: u64,
    member: MemberId,
) -> io::Result<Option<StoredEntries>> {
    let front = read_at_most(file, offset, FRAME as u64)?;
    let Some(frame) = Frame::decode(&front, member) else { return Ok(None) };
    let bytes = read_at_most(file, offset, frame.size)?;
    let Some((batch, entries)) = decode(&bytes, 0, member) else { return Ok(None) };
    Ok(Some(StoredEntries { header: batch.header, entries, size: frame.size }))
}

/// Reads only the header of the batch at an offset of a segment, if it is intact.
pub(crate) fn read_header(
    file: &impl File,
    offset: u64,
    member: MemberId,
) -> io::Result<Option<BatchHeader>> {
    let bytes = read_at_most(file, offset + FRAME as u64, MAX_HEADER as u64)?;
    Ok(record::read(&bytes, member.0))
}

fn read_at_most(file: &impl File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let rest = file.size()?.saturating_sub(offset);
    if rest == 0 {
        return Ok(Vec::new());
    }
    file.read_range(offset, length.min(rest))
}

/// Returns whether the bytes after the last intact batch are harmless, which means that they are
/// either unwritten space, or a batch whose write a power cut interrupted. `tail` contains these
/// bytes, and `offset` is their position in the segment.
pub(crate) fn is_torn_or_unwritten(tail: &[u8], offset: u64, member: MemberId) -> bool {
    let (first_part, _) = split_first_part(tail, offset);
    if is_zero(first_part) {
        return true;
    }
    let Some(frame) = Frame::decode(tail, member) else { return false };
    let Ok(size) = usize::try_from(frame.size) else { return false };
    let Some((batch, after)) = tail.split_at_checked(size) else { return false };
    // The log starts a new batch only after it has synced the previous one. If any data follows
    // this batch, the batch must therefore have been written completely, and it is corrupt rather
    // than torn.
    is_zero(after) && count_zero_parts(batch, offset) > frame.zero_parts
}

/// Scans `bytes` for intact batch headers, and skips any corrupt data between them. `bytes` must
/// begin at an offset where a batch could begin, which is a multiple of `FRAME`.
pub(crate) fn find_headers(
    bytes: &[u8],
    member: MemberId,
) -> impl DoubleEndedIterator<Item = BatchHeader> {
    let read = move |start: usize| {
        let end = bytes.len().min(start + MAX_HEADER);
        record::read(&bytes[start..end], member.0)
    };
    (0..used_size(bytes)).step_by(FRAME).filter_map(read)
}

/// Returns the length of `bytes` without its trailing zeros, rounded up to whole sectors but at
/// most `bytes.len()`. Returns 0 if all bytes are zero.
pub(crate) fn used_size(bytes: &[u8]) -> usize {
    match bytes.chunks(SECTOR).rposition(|chunk| !is_zero(chunk)) {
        Some(last) => bytes.len().min((last + 1) * SECTOR),
        None => 0,
    }
}

impl Frame {
    fn encode(self, member: MemberId) -> [u8; FRAME] {
        let mut bytes = [0; FRAME];
        bytes[..8].copy_from_slice(&self.size.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.zero_parts.to_le_bytes());
        let checksum = xxh3_64_with_seed(&bytes[..12], member.0);
        bytes[12..].copy_from_slice(&checksum.to_le_bytes()[..4]);
        bytes
    }

    /// Decodes the frame at the start of `bytes`. Returns `None` if it is incomplete or has a wrong
    /// checksum.
    fn decode(bytes: &[u8], member: MemberId) -> Option<Self> {
        let (size, rest) = bytes.split_first_chunk()?;
        let zero_parts = rest.first_chunk()?;
        let frame =
            Self { size: u64::from_le_bytes(*size), zero_parts: u32::from_le_bytes(*zero_parts) };
        bytes.starts_with(&frame.encode(member)).then_some(frame)
    }
}

/// Splits a batch at the sector boundaries, and counts the parts that are all zeros, not including
/// the first part. This is cheap, because `is_zero` usually returns after the first byte of a part.
fn count_zero_parts(batch: &[u8], offset: u64) -> u32 {
    let (_, later_parts) = split_first_part(batch, offset);
    let count = later_parts.chunks(SECTOR).filter(|part| is_zero(part)).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Splits `bytes` in two at the first sector boundary. `offset` is the position of `bytes` in the
/// segment.
#[expect(clippy::cast_possible_truncation, reason = "the remainder is less than a sector")]
fn split_first_part(bytes: &[u8], offset: u64) -> (&[u8], &[u8]) {
    let available_bytes = SECTOR - (offset % SECTOR as u64) as usize;
    bytes.split_at(available_bytes.min(bytes.len()))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR).all(|chunk| chunk[0] == 0 && chunk == &[0; SECTOR][..chunk.len()])
}
