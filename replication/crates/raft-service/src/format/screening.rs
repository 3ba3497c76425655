//! Scans a request body before it is decoded into the user's type, and rejects two kinds of
//! dangerous input.
//!
//! The first is deep nesting, which could overflow the stack. The client would then retry at the
//! other servers, and crash them too.
//!
//! The second is a [private key of serde_json](PRIVATE_KEY_PREFIX), which is a map key that
//! serde_json reserves for itself. A `serde_json::Value` parses the string under such a key as
//! JSON, so the service would receive a different value than the client sent.

use std::fmt;
use std::io::Cursor;

use raft_replica::strict::PRIVATE_KEY_PREFIX;
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::malformed;
use crate::failure::Failure;

/// How deeply the arrays and maps of a request may nest.
pub(super) const MAX_DEPTH: usize = 64;

/// The only private key of serde_json that a MessagePack body may contain. A Rust client that
/// enables serde_json's feature `arbitrary_precision` encodes each number in a `Value` as a map
/// with this key. Allowing the key is safe, because the replica refuses a command in which such a
/// map was decoded as anything but a number.
const NUMBER_KEY: &str = "$serde_json::private::Number";

/// Rejects JSON that nests too deeply or contains a private key of serde_json. Syntax errors are
/// left to the decoder.
///
/// This scans the raw bytes instead of using a serde visitor. serde_json itself passes some numbers
/// to a visitor as maps with a private key, and the visitor could not tell those from maps that the
/// client sent.
pub(super) fn check_json(json: &[u8]) -> Result<(), Failure> {
    // A body this short can neither contain a private key nor exceed the maximum depth.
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

/// Returns whether a JSON string, given with its quotes, begins with `PRIVATE_KEY_PREFIX`. The
/// string is decoded before the comparison, because a client could write any character as an
/// escape, such as `\u0024` for `$`.
fn is_private_json_key(quoted: &[u8]) -> bool {
    matches!(quoted, [b'"', b'$' | b'\\', ..])
        && serde_json::from_slice::<String>(quoted)
            .is_ok_and(|key| key.starts_with(PRIVATE_KEY_PREFIX))
}

/// Rejects MessagePack that is malformed, nests too deeply, or contains a private key of
/// serde_json.
///
/// This needs a separate, untyped pass over the body, because rmp_serde does not count enums toward
/// its depth limit when it decodes into the user's type. The pass also verifies that each array has
/// as many elements as it declares, so a forged length cannot make the user's collection allocate a
/// lot of memory.
pub(super) fn check_message_pack(bytes: &[u8]) -> Result<(), Failure> {
    let mut from = rmp_serde::Deserializer::new(Cursor::new(bytes));
    // rmp_serde fails as soon as the depth reaches its limit, so add 1 to allow exactly `MAX_DEPTH`
    // levels.
    from.set_max_depth(MAX_DEPTH + 1);
    match Part::deserialize(&mut from) {
        Err(rmp_serde::decode::Error::DepthLimitExceeded) => Err(too_deep()),
        Err(error) => Err(malformed(error)),
        Ok(_) if from.position() < bytes.len() as u64 => Err(malformed("bytes follow the value")),
        Ok(_) => Ok(()),
    }
}

/// The result of scanning one MessagePack value of any type. Deserializing a `Part` fails if the
/// value contains a map with a private key of serde_json.
#[derive(PartialEq, Eq)]
enum Part {
    /// A string that serde_json reserves for itself. It is allowed as a value, but not as a map
    /// key.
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

    /// Skips a value of a MessagePack extension type, which rmp_serde presents as a newtype struct.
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
