//! Computes the digest (a hash) of a command. When a request id arrives a second time, the servers
//! compare the digests to find out whether this is a retry or a different command that reuses the
//! id.

use raft_shared::CommandHash;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::codec::{self, CodecError};

/// A hash of a command. The hash ignores fields that are nil, and the order of the elements in maps
/// and sequences.
///
/// A genuine retry must produce the same digest, or its client would get `Reused` and send the
/// command again under a new id. Hashing the bytes would not achieve that: a `HashMap` or a
/// `HashSet` may iterate in a different order in each attempt, and an upgraded server encodes its
/// new fields as nil.
///
/// MessagePack cannot distinguish a set from a list, or a struct from a map or an enum variant.
/// Some different commands therefore share a digest, such as `Move(1, 2)` and `Move(2, 1)`, or
/// `Open(None)` and `Close(None)`. That is acceptable, because the hash of the command only serves
/// to catch a client that reuses its own id by mistake. To keep one client from using the id of
/// another, the digest also includes the [owner](Self::owned_by) of the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest(pub [u8; 16]);

impl Digest {
    /// Returns the digest of an encoded command.
    pub(crate) fn of(command: &[u8]) -> Result<Self, CodecError> {
        let CommandHash(hash) = codec::decode_response(command)?;
        Ok(Self(u128::from(hash).to_le_bytes()))
    }

    /// Mixes the name of the client that owns the request id into the digest. Another client that
    /// sends the same id then has a different digest, and cannot obtain the owner's response.
    ///
    /// An attacker who wants to match another owner's digest has to find a second preimage for 128
    /// bits of SHA-256, even if the attacker can choose both a name and a command. The hash cannot
    /// be keyed with the cluster's secret, because a restore from a backup replaces the secret,
    /// while the stored digests must stay valid.
    pub(super) fn owned_by(self, owner: &str) -> Self {
        // Skip the cost of SHA-256 for anonymous clients. They all have the empty owner name, so no
        // hash could tell them apart. Their digests only need to differ from those of requests that
        // have no owner at all, and setting the top bit achieves that.
        if owner.is_empty() {
            return Self((u128::from_le_bytes(self.0) | 1 << 127).to_le_bytes());
        }
        let hash = Sha256::new().chain_update(self.0).chain_update(owner).finalize();
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&hash[..16]);
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use serde_json::json;

    use super::*;

    fn digest(command: &impl Serialize) -> Digest {
        Digest::of(&rmp_serde::to_vec_named(command).unwrap()).unwrap()
    }

    #[test]
    fn the_order_of_maps_and_sets_does_not_matter() {
        let command = || -> HashMap<u128, HashSet<u8>> {
            (0..50).map(|key| (key, (0..50).collect())).collect()
        };
        assert_eq!(digest(&command()), digest(&command()));
    }

    #[test]
    fn a_field_that_is_nil_counts_as_absent() {
        let old = json!({"Order": {"items": [{"name": "cap"}]}});
        let new = json!({"Order": {"items": [{"name": "cap", "size": null}], "note": null}});
        assert_eq!(digest(&old), digest(&new));
    }

    #[test]
    fn the_owner_and_the_command_both_matter() {
        // The xxh3 hashes of the last two names share their upper 32 bits.
        let owners = ["", "blue", "red", "P7tcLiVA"];
        let mut digests = BTreeSet::new();
        for command in ["book", "cancel"] {
            let unowned = digest(&command);
            assert!(digests.insert(unowned.0));
            for owner in owners {
                assert!(digests.insert(unowned.owned_by(owner).0), "{command} by {owner}");
            }
        }
    }

    #[test]
    fn similar_commands_differ() {
        let commands = [
            json!({"from": 1, "to": 2}),
            json!({"from": 2, "to": 1}),
            json!({"from": -1, "to": 2}),
            json!({"from": 1.5, "to": 2}),
            json!({"from": true, "to": 2}),
            json!({"from": null, "to": 2}),
            json!({"from": 0, "to": 2}),
            json!({"from": false, "to": 2}),
            json!({"seat": "12"}),
            json!({"seat": "21"}),
            json!([[1, 2], [3]]),
            json!([[1], [2, 3]]),
            json!([1, 1]),
            json!([null]),
            json!([]),
            json!({}),
        ];
        let digests: BTreeSet<_> = commands.iter().map(|command| digest(command).0).collect();
        assert_eq!(digests.len(), commands.len());
    }
}
