//! A part of the journal that can make its snapshots fail.

use std::panic::resume_unwind;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::ser::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::tests) enum Flaw {
    #[default]
    None,
    Unwritable,
    /// The value is written, but cannot be decoded.
    Unreadable,
    Panics,
}

/// A test changes this from outside, on a single server.
#[derive(Clone, Debug, Default)]
pub(in crate::tests) struct FlawedValue(Arc<Mutex<Flaw>>);

impl FlawedValue {
    pub(in crate::tests) fn set(&self, flaw: Flaw) {
        *self.0.lock() = flaw;
    }
}

impl Serialize for FlawedValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self.0.lock() {
            Flaw::None => serializer.serialize_unit(),
            Flaw::Unwritable => Err(S::Error::custom("the value has a flaw")),
            Flaw::Unreadable => serializer.serialize_str("no unit"),
            // Unlike `panic!`, this prints nothing.
            Flaw::Panics => resume_unwind(Box::new("the value has a flaw")),
        }
    }
}

impl<'de> Deserialize<'de> for FlawedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer).map(|()| Self::default())
    }
}
