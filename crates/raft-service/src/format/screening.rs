//! Looks at a body before the user's type decodes it, to refuse what that type must never see.
//!
//! A body that nests too deeply could overflow the stack, and its client would repeat that on every server. A
//! [private key of serde_json](PRIVATE_KEY_PREFIX) would make a `Value` parse the text behind it, so the service would get
//! another value than the client sent.

use std::fmt;
use std::io::Cursor;

use raft_replica::strict::PRIVATE_KEY_PREFIX;
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::malformed;
use crate::failure::Failure;

/// How deeply the arrays and maps of a request may nest.
pub(super) const MAX_DEPTH: usize = 64;

/// With the feature `arbitrary_precision`, a Rust client encodes each number of a `Value` as a MessagePack map with this
/// key. If the service decodes it as anything but a number, the replica refuses the command.
const NUMBER_KEY: &str = "$serde_json::private::Number";

/// Counts the brackets and reads the keys. The decoder finds all other mistakes.
///
/// A visitor could not do this, because serde_json itself presents some numbers as maps with a private key.
pub(super) fn check_json(json: &[u8]) -> Result<(), Failure> {
    // Such a body has too few bytes for either mistake.
    if json.len() <= PRIVATE_KEY_PREFIX.len().min(MAX_DEPTH) {
        return Ok(());
    }
    let mut depth = 0_usize;
    let mut last_string: &[u8] = &[];
    let mut rest = json;
    while let Some(byte) = rest.first() {
        let mut length = 1;
        match byte {
            b'"' => {
                length = string_length(rest);
                last_string = &rest[..length];
            }
            b':' if is_private_json_key(std::mem::take(&mut last_string)) => {
                return Err(malformed(PrivateKey));
            }
            b'[' | b'{' if depth == MAX_DEPTH => return Err(too_deep()),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        rest = &rest[length..];
    }
    Ok(())
}

/// Returns the length of the string at the beginning of some JSON, including its quotes.
fn string_length(json: &[u8]) -> usize {
    let mut position = 1;
    while let Some(byte) = json.get(position) {
        match byte {
            b'"' => return position + 1,
            b'\\' => position += 2,
            _ => position += 1,
        }
    }
    json.len()
}

/// Takes a key with its quotes. Any of its characters may be written as an escape.
fn is_private_json_key(quoted: &[u8]) -> bool {
    matches!(quoted, [b'"', b'$' | b'\\', ..])
        && serde_json::from_slice::<String>(quoted)
            .is_ok_and(|key| key.starts_with(PRIVATE_KEY_PREFIX))
}

/// Walks the value without its type, since the decoder does not count the depth of the enums that it knows.
/// This also proves that each array is as long as it claims, before a collection reserves space for it.
pub(super) fn check_message_pack(bytes: &[u8]) -> Result<(), Failure> {
    let mut from = rmp_serde::Deserializer::new(Cursor::new(bytes));
    // This limit is exclusive.
    from.set_max_depth(MAX_DEPTH + 1);
    match Part::deserialize(&mut from) {
        Err(rmp_serde::decode::Error::DepthLimitExceeded) => Err(too_deep()),
        Err(error) => Err(malformed(error)),
        Ok(_) if from.position() < bytes.len() as u64 => Err(malformed("bytes follow the value")),
        Ok(_) => Ok(()),
    }
}

/// Any MessagePack value. Decoding it fails at a private key.
#[derive(PartialEq, Eq)]
enum Part {
    /// A string that must not be a key.
    PrivateName,
    Other,
}

impl<'de> Deserialize<'de> for Part {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Walker)
    }
}

struct Walker;

/// Implements the methods for values that contain no string.
macro_rules! ignore {
    ($($method:ident($($type:ty)?))*) => {$(
        fn $method<E>(self, $(_: $type)?) -> Result<Part, E> {
            Ok(Part::Other)
        }
    )*};
}

impl<'de> Visitor<'de> for Walker {
    type Value = Part;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    ignore! {
        visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_bytes(&[u8])
    }

    fn visit_str<E>(self, text: &str) -> Result<Part, E> {
        let is_private = text.starts_with(PRIVATE_KEY_PREFIX) && text != NUMBER_KEY;
        Ok(if is_private { Part::PrivateName } else { Part::Other })
    }

    /// MessagePack's extension types arrive here.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Part, D::Error> {
        IgnoredAny::deserialize(from)?;
        Ok(Part::Other)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Part, A::Error> {
        while elements.next_element::<Part>()?.is_some() {}
        Ok(Part::Other)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Part, A::Error> {
        while let Some((key, _)) = entries.next_entry::<Part, Part>()? {
            if key == Part::PrivateName {
                return Err(de::Error::custom(PrivateKey));
            }
        }
        Ok(Part::Other)
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "it has a key that begins with `{PRIVATE_KEY_PREFIX}`, which serde_json reserves for itself"
)]
struct PrivateKey;

fn too_deep() -> Failure {
    malformed(format_args!("it nests deeper than {MAX_DEPTH} levels"))
}
