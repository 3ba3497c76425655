//! Hashes the answer to a query. Clients receive this digest as the `ETag`, and a watch compares
//! digests to detect that the answer has changed.

use raft_shared::AnswerHash;

/// A hash of a value that does not depend on the order of map entries. Each server iterates over a
/// `HashMap` in a different order, but all servers must compute the same digest.
///
/// The hash is only meant to detect changes, and is not cryptographic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u64);

impl Digest {
    /// Returns the digest of a value that is encoded as MessagePack. The digest is not computed
    /// from JSON, because decoding JSON does not preserve every number exactly.
    pub(crate) fn of_message_pack(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        let AnswerHash(hash) = rmp_serde::from_slice(bytes)?;
        Ok(Self(hash))
    }

    pub(crate) fn from_hex(digits: &str) -> Option<Self> {
        u64::from_str_radix(digits, 16).ok().map(Self)
    }

    pub(crate) fn to_hex(self) -> [u8; 16] {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut digits = [0; 16];
        for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(self.0.to_be_bytes()) {
            pair[0] = DIGITS[usize::from(byte >> 4)];
            pair[1] = DIGITS[usize::from(byte & 0xf)];
        }
        digits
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
            {"a": 1, "b": 2}, {"a": 2, "b": 1}, {"a": "b"}, {"b": "a"}, ["a", "b"], {"a": null},
        ]);
        let mut digests: Vec<_> = values.as_array().unwrap().iter().map(digest).collect();
        digests.extend([digest(&u128::MAX), digest(&(u128::MAX - 1))]);
        digests.push(digest(&bytes::Bytes::new()));
        for (position, one) in digests.iter().enumerate() {
            assert!(!digests[..position].contains(one), "value {position} collides");
        }
    }
}
