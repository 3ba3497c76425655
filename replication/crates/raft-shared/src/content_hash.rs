//! Hashes encoded MessagePack by its content, so that the order of a map's entries does not matter.
//! Each process iterates over a `HashMap` in another order, but all must compute the same hash.
//!
//! One hasher serves two purposes, which fear opposite mistakes. A retry must never look like
//! another command, and a changed answer must never look like the old one:
//!
//! | do these count as equal? | [`CommandHash`] | [`AnswerHash`] |
//! |---|---|---|
//! | maps in different orders | yes | yes |
//! | sequences in different orders, which may be sets | yes | no |
//! | a field that is nil, and an absent one | yes | no |
//! | a string and its bytes, or -1 and `u64::MAX` | yes | no |
//!
//! Neither hash is cryptographic. [`Fingerprint`](crate::Fingerprint) cannot use this hasher,
//! because its job is to notice what the encoding loses.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The hash that recognizes the retry of a command. Decode the command as this type to compute it.
///
/// Snapshots store these hashes, so their values must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandHash(pub u64);

/// The hash that shows whether the answer to a query has changed. Decode the answer as this type to
/// compute it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswerHash(pub u64);

impl<'de> Deserialize<'de> for CommandHash {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Hasher::Command.deserialize(from).map(Self)
    }
}

impl<'de> Deserialize<'de> for AnswerHash {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Hasher::Answer.deserialize(from).map(Self)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hasher {
    Command,
    Answer,
}

/// The kind of a MessagePack value. It seeds the value's hash, so that values of different kinds
/// get different hashes even if their bytes are equal.
enum Kind {
    Nil = 0,
    Boolean = 1,
    Integer = 2,
    Float = 3,
    Bytes = 4,
    Sequence = 5,
    Map = 6,
    // Only answers have the remaining kinds.
    NegativeInteger = 7,
    String = 8,
}

fn hash(kind: Kind, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, kind as u64)
}

/// Combines two hashes, in a way that depends on their order.
fn chain(first: u64, second: u64) -> u64 {
    xxh3_64_with_seed(&second.to_le_bytes(), first)
}

impl<'de> DeserializeSeed<'de> for Hasher {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<u64, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Hasher {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<u64, E> {
        Ok(hash(Kind::Nil, &[]))
    }

    fn visit_bool<E>(self, value: bool) -> Result<u64, E> {
        Ok(hash(Kind::Boolean, &[value.into()]))
    }

    fn visit_i64<E>(self, value: i64) -> Result<u64, E> {
        let kind =
            if self == Self::Answer && value < 0 { Kind::NegativeInteger } else { Kind::Integer };
        Ok(hash(kind, &value.to_le_bytes()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<u64, E> {
        Ok(hash(Kind::Integer, &value.to_le_bytes()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<u64, E> {
        Ok(hash(Kind::Float, &value.to_le_bytes()))
    }

    fn visit_str<E>(self, value: &str) -> Result<u64, E> {
        let kind = if self == Self::Answer { Kind::String } else { Kind::Bytes };
        Ok(hash(kind, value.as_bytes()))
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<u64, E> {
        Ok(hash(Kind::Bytes, value))
    }

    /// `rmp-serde` presents MessagePack's extension types as newtype structs, so this hashes their
    /// content.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<u64, D::Error> {
        self.deserialize(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<u64, A::Error> {
        let mut combined: u64 = 0;
        while let Some(element) = elements.next_element_seed(self)? {
            combined = match self {
                Self::Command => combined.wrapping_add(element),
                Self::Answer => chain(combined, element),
            };
        }
        Ok(hash(Kind::Sequence, &combined.to_le_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<u64, A::Error> {
        let nil = hash(Kind::Nil, &[]);
        let mut sum: u64 = 0;
        while let Some((key, value)) = entries.next_entry_seed(self, self)? {
            if self == Self::Answer || value != nil {
                sum = sum.wrapping_add(chain(key, value));
            }
        }
        Ok(hash(Kind::Map, &sum.to_le_bytes()))
    }
}
