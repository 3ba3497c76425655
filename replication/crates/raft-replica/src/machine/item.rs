//! The encoding of the items in a batch.
//!
//! | item | bytes |
//! |---|---|
//! | a command | its MessagePack |
//! | a command with a request id | `0xc1`, the 16 bytes of the id, the 16 bytes of the digest, and the MessagePack |
//!
//! No MessagePack value begins with `0xc1`, so a command without an id needs no tag byte.

use uuid::Uuid;

use super::codec::CodecError;
use super::digest::Digest;
use super::requests::Request;
use crate::RequestId;

const MARK: u8 = 0xc1;

/// One element of a batch. Each item has a log index of its own, and produces one outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Command(&'a [u8]),
    /// A command with a request id. It is applied only if no earlier command had the same id.
    Once(Request, &'a [u8]),
}

impl<'a> Item<'a> {
    /// Parses an item. This never fails: malformed bytes are returned as a plain command, and cause
    /// an error later, when that command is decoded.
    #[inline]
    pub(crate) fn parse(bytes: &'a [u8]) -> Self {
        match bytes {
            [MARK, rest @ ..] => Self::parse_once(rest).unwrap_or(Self::Command(bytes)),
            _ => Self::Command(bytes),
        }
    }

    /// Returns the MessagePack of the command.
    pub(crate) fn command(self) -> &'a [u8] {
        match self {
            Self::Command(command) | Self::Once(_, command) => command,
        }
    }

    pub(crate) fn request_id(self) -> Option<RequestId> {
        match self {
            Self::Command(_) => None,
            Self::Once(request, _) => Some(request.id),
        }
    }

    fn parse_once(bytes: &'a [u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (digest, command) = rest.split_first_chunk()?;
        let Ok(id) = RequestId::try_from(Uuid::from_bytes(*id)) else { return None };
        let digest = Digest(*digest);
        Some(Self::Once(Request { id, digest }, command))
    }
}

/// Encodes an [`Item::Once`] at the end of the buffer `to`. The closure `encode` must write the
/// command itself.
pub(super) fn encode_once(
    owner: Option<&str>,
    id: RequestId,
    to: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
) -> Result<(), CodecError> {
    to.push(MARK);
    to.extend_from_slice(Uuid::from(id).as_bytes());
    let digest_start = to.len();
    let command_start = digest_start + size_of::<Digest>();
    to.resize(command_start, 0);
    encode(to)?;
    let digest = Digest::of(&to[command_start..])?;
    let digest = owner.map_or(digest, |owner| digest.owned_by(owner));
    to[digest_start..command_start].copy_from_slice(&digest.0);
    Ok(())
}
