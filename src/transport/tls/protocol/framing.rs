//! Marks where each frame ends in the decrypted byte stream of a TLS connection. Each frame has
//! this layout:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | length of the body, little-endian |
//! | [`HEADER_LEN`] | header |
//! | that length | body |

use std::io;
use std::mem;

use bytes::{Buf, Bytes};

use crate::link::wire::HEADER_LEN;

const PREFIX_LEN: usize = size_of::<u32>();

/// Returns the length prefix for a frame with this body.
pub(super) fn prefix(body: &[u8]) -> io::Result<[u8; PREFIX_LEN]> {
    u32::try_from(body.len()).map(u32::to_le_bytes).map_err(io::Error::other)
}

/// Splits the decrypted byte stream of a connection into frames.
#[derive(Debug)]
pub(crate) struct Deframer {
    max_body: usize,
    /// The bytes of the current frame's length prefix and header that have been received so far.
    head: Vec<u8>,
    body: Vec<u8>,
}

impl Deframer {
    /// Accepts bodies of up to `max_body` bytes.
    pub(crate) fn new(max_body: usize) -> Self {
        Self { max_body, head: Vec::new(), body: Vec::new() }
    }

    /// Consumes `bytes`, and calls `handle` with the header and the body of each frame that is now
    /// complete. Fails if a length prefix exceeds `max_body`. The length is checked before any
    /// memory is allocated for the body.
    pub(crate) fn push(
        &mut self,
        mut bytes: &[u8],
        mut handle: impl FnMut(&[u8], Bytes),
    ) -> io::Result<()> {
        while fill(&mut self.head, PREFIX_LEN + HEADER_LEN, &mut bytes) {
            let mut header = &self.head[..];
            let len = header.get_u32_le() as usize;
            if len > self.max_body {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if !fill(&mut self.body, len, &mut bytes) {
                break;
            }
            handle(header, mem::take(&mut self.body).into());
            self.head.clear();
        }
        Ok(())
    }
}

/// Moves bytes from the front of `bytes` to `buffer`, until `buffer` holds `len` bytes or the input
/// runs out. Returns whether `buffer` is complete.
fn fill(buffer: &mut Vec<u8>, len: usize, bytes: &mut &[u8]) -> bool {
    let missing = len - buffer.len();
    let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
    buffer.reserve_exact(missing);
    buffer.extend_from_slice(taken);
    *bytes = rest;
    buffer.len() == len
}
