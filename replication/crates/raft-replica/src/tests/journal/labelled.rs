//! A command that gains a field in version 1.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// In version 0, this is encoded and decoded as a struct without `label`.
pub(in crate::tests) struct Labelled<const VERSION: u32> {
    pub id: u64,
    /// These stand for a set, whose order may differ between two attempts.
    pub tags: Vec<u16>,
    /// `Some` requires version 1.
    pub label: Option<u8>,
}

#[derive(Serialize, Deserialize)]
struct OldFields {
    id: u64,
    tags: Vec<u16>,
}

#[derive(Serialize, Deserialize)]
struct NewFields {
    id: u64,
    tags: Vec<u16>,
    label: Option<u8>,
}

impl<const VERSION: u32> Serialize for Labelled<VERSION> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { id, label, .. } = *self;
        let tags = self.tags.clone();
        match VERSION {
            0 => OldFields { id, tags }.serialize(to),
            _ => NewFields { id, tags, label }.serialize(to),
        }
    }
}

impl<'de, const VERSION: u32> Deserialize<'de> for Labelled<VERSION> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match VERSION {
            0 => OldFields::deserialize(from).map(|OldFields { id, tags }| Self {
                id,
                tags,
                label: None,
            }),
            _ => NewFields::deserialize(from).map(|NewFields { id, tags, label }| Self {
                id,
                tags,
                label,
            }),
        }
    }
}
