//! Hashes the answer to a query. Clients receive this digest as the `ETag`, and a watch compares
//! digests to detect that the answer has changed.

use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A hash of a value that does not depend on the order of map entries. Each server iterates over a
/// `HashMap` in a different order, but all servers must compute the same digest.
///
/// The hash is only meant to detect changes, and is not cryptographic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u128);

/// The type of a hashed value. It seeds the hash, so that values of different types get different
/// digests even if their bytes are equal, such as an empty string and an empty sequence.
#[derive(Clone, Copy)]
enum Kind {
    Nil,
    Bool,
    Integer,
    Float,
    String,
    Bytes,
    Pair,
    Sequence,
    Map,
}

impl Digest {
    /// Returns the digest of a value that is encoded as MessagePack. The digest is not computed
    /// from JSON, because decoding JSON does not preserve every number exactly.
    pub(crate) fn of_message_pack(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }

    pub(crate) fn from_hex(digits: &str) -> Option<Self> {
        u128::from_str_radix(digits, 16).ok().map(Self)
    }

    pub(crate) fn to_hex(self) -> [u8; 32] {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut digits = [0; 32];
        for (pair, byte) in digits.chunks_exact_mut(2).zip(self.0.to_be_bytes()) {
            pair[0] = DIGITS[usize::from(byte >> 4)];
            pair[1] = DIGITS[usize::from(byte & 0xf)];
        }
        digits
    }

    fn hash(kind: Kind, bytes: &[u8]) -> Self {
        Self(xxh3_128_with_seed(bytes, kind as u64))
    }

    fn followed_by(self, next: Self) -> Self {
        let pair = [self.0.to_le_bytes(), next.0.to_le_bytes()];
        Self::hash(Kind::Pair, pair.as_flattened())
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Hasher)
    }
}

struct Hasher;

impl<'de> Visitor<'de> for Hasher {
    type Value = Digest;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Nil, &[]))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Bool, &[value.into()]))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Integer, &i128::from(value).to_le_bytes()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Integer, &i128::from(value).to_le_bytes()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Float, &value.to_le_bytes()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::String, value.as_bytes()))
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<Digest, E> {
        Ok(Digest::hash(Kind::Bytes, value))
    }

    /// Hashes an extension type of MessagePack.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Digest, D::Error> {
        Digest::deserialize(from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Digest, A::Error> {
        let mut digest = Digest::hash(Kind::Sequence, &[]);
        while let Some(element) = elements.next_element()? {
            digest = digest.followed_by(element);
        }
        Ok(digest)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Digest, A::Error> {
        let mut sum = 0_u128;
        while let Some((key, value)) = entries.next_entry::<Digest, Digest>()? {
            sum = sum.wrapping_add(key.followed_by(value).0);
        }
        Ok(Digest::hash(Kind::Map, &sum.to_le_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use serde::Serialize;
    use serde_json::json;

    use super::*;

    fn digest(value: &impl Serialize) -> Digest {
        Digest::of_message_pack(&rmp_serde::to_vec_named(value).unwrap()).unwrap()
    }

    #[test]
    fn the_order_of_a_map_does_not_matter() {
        let entries = (0..100).map(|key| (key, key * 2));
        let sorted: BTreeMap<u8, u8> = entries.clone().collect();
        let shuffled: HashMap<u8, u8> = entries.collect();
        assert_eq!(digest(&[sorted]), digest(&[shuffled]));
    }

    #[test]
    fn similar_values_have_different_digests() {
        let values = json!([
            null, false, 0, 0.0, -1, u64::MAX, "", [], {}, [[]], [1, 2], [2, 1], [[1], 2], [1, [2]],
            {"a": 1, "b": 2}, {"a": 2, "b": 1}, {"a": "b"}, {"b": "a"}, ["a", "b"],
        ]);
        let mut digests: Vec<_> = values.as_array().unwrap().iter().map(digest).collect();
        digests.extend([digest(&u128::MAX), digest(&(u128::MAX - 1))]);
        for (position, one) in digests.iter().enumerate() {
            assert!(!digests[..position].contains(one), "value {position} collides");
        }
    }
}
