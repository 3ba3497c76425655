//! The secret of a cluster, and the random numbers that its servers derive from it.

use std::{fmt, io};

use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher24;

use crate::id::Index;
use crate::timestamp::Timestamp;

/// The key of a pseudorandom function. The server that bootstraps or restores a cluster generates
/// it.
///
/// It is part of the membership, so it reaches exactly those who receive the log, a snapshot or a
/// backup. The default belongs to the empty membership before the first entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Secret([u8; 16]);

/// A function of the state machine that receives an `Entry`. Both can run at the same index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Callback {
    Apply = 0,
    OnDeadline = 1,
}

/// The random fields of an `Entry`. Without the secret, neither reveals the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RandomFields {
    pub seed: u64,
    pub tag: u64,
}

impl Secret {
    /// Asks the operating system for a secret. The generator of the engine would not do, since its
    /// output is public in the ids of the cluster and the sessions.
    pub(crate) fn generate() -> io::Result<Self> {
        let mut key = [0; 16];
        getrandom::fill(&mut key)?;
        Ok(Self(key))
    }

    /// Returns a secret that a simulation can reproduce.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn simulated(seed: u64) -> Self {
        let mut key = [0; 16];
        fastrand::Rng::with_seed(seed).fill(&mut key);
        Self(key)
    }

    /// Derives the numbers for one call with SipHash-2-4, whose 128 bits of output suffice for
    /// both.
    ///
    /// The index alone identifies an entry, unless an operator rolls back the disks of all servers.
    /// The time keeps the numbers from repeating even then.
    pub(crate) fn derive(&self, callback: Callback, index: Index, time: Timestamp) -> RandomFields {
        let mut message = [0; 17];
        message[..8].copy_from_slice(&index.0.to_le_bytes());
        message[8..16].copy_from_slice(&time.0.to_le_bytes());
        message[16] = callback as u8;
        let (seed, tag) = SipHasher24::new_with_key(&self.0).hash(&message).as_u64();
        RandomFields { seed, tag }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

#[cfg(test)]
impl Secret {
    pub(crate) fn from_bytes(key: [u8; 16]) -> Self {
        Self(key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_input_changes_both_numbers() {
        let secret = Secret::simulated(1);
        let results = [
            secret.derive(Callback::Apply, Index(2), Timestamp(3)),
            Secret::simulated(9).derive(Callback::Apply, Index(2), Timestamp(3)),
            secret.derive(Callback::OnDeadline, Index(2), Timestamp(3)),
            secret.derive(Callback::Apply, Index(9), Timestamp(3)),
            secret.derive(Callback::Apply, Index(2), Timestamp(9)),
        ];
        let numbers = results.iter().flat_map(|fields| [fields.seed, fields.tag]);
        assert_eq!(BTreeSet::from_iter(numbers).len(), 2 * results.len());
    }

    #[test]
    fn the_debug_output_hides_the_secret() {
        assert_eq!(format!("{:?}", Secret::simulated(1)), "Secret { .. }");
    }
}
