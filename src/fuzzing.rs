//! Lets the fuzz targets call the decoders. This module is not part of the API and may change in
//! any version.

use bytes::Bytes;

use crate::link::frame;
use crate::link::wire::{self, EnvelopeIter};
use crate::message::Envelope;
use crate::transport::tls::protocol::framing::Deframer;

/// The length of a frame's header in bytes.
pub const HEADER_LEN: usize = wire::HEADER_LEN;

/// Overwrites the number of envelopes and the length of the payload in a header.
pub fn announce(header: &mut [u8], envelopes: u32, length: u32) {
    header[wire::ENVELOPES_OFFSET..][..4].copy_from_slice(&envelopes.to_le_bytes());
    header[wire::LENGTH_OFFSET..][..4].copy_from_slice(&length.to_le_bytes());
}

/// A decoded frame.
#[derive(Clone, Debug)]
pub struct Frame(frame::Frame);

impl Frame {
    /// Decodes a frame from its header and body. Returns `None` if they are not a valid frame.
    pub fn decode(header: &[u8], body: Bytes) -> Option<Self> {
        wire::decode(header, body).ok().map(Self)
    }

    /// Encodes the frame into its header and body.
    pub fn encode(self) -> ([u8; HEADER_LEN], Bytes) {
        let Self(frame::Frame { header, payload }) = self;
        (wire::encode_header(&header, &payload), payload.body)
    }

    /// Returns the number of envelopes that the header announces.
    pub fn promised(&self) -> u64 {
        self.0.payload.envelopes()
    }

    /// Returns the envelopes in the frame.
    pub fn envelopes(self) -> impl Iterator<Item = Envelope> {
        let header = self.0.header;
        EnvelopeIter::received(self.0.payload, header.from, header.incarnation, header.to)
    }
}

/// Splits the decrypted bytes of a TLS connection into frames, and calls `handle` with the header
/// and the body of each. Each element of `pieces` stands for one read from the connection.
///
/// # Errors
///
/// Fails at the first body that exceeds `max_body` bytes.
pub fn deframe(
    pieces: &[&[u8]],
    max_body: usize,
    mut handle: impl FnMut(&[u8], Bytes),
) -> std::io::Result<()> {
    let mut deframer = Deframer::new(max_body);
    for piece in pieces {
        deframer.push(piece, &mut handle)?;
    }
    Ok(())
}
