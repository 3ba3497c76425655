//! Random values from all of serde's data model.

use std::collections::{BTreeMap, HashMap};
use std::iter::repeat_with;
use std::net::IpAddr;

use bytes::Bytes;
use fastrand::Rng;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Value {
    Empty,
    Marker(Marker),
    Flag(bool),
    Letter(char),
    Text(String),
    Bytes(Bytes),
    Signed(i128),
    Unsigned(u128),
    Float(f64),
    /// Its encoding depends on whether the format is human-readable.
    Address(IpAddr),
    Amount(Amount),
    Point(Point),
    Range(u8, u8),
    /// MessagePack cannot tell `Some(None)` from `None`.
    Patch(Option<Option<u8>>),
    Record {
        key: (u8, i16),
        value: Box<Value>,
    },
    List(Vec<Value>),
    Map(BTreeMap<u16, Value>),
    /// It has at most one entry, since a random order would keep a seed from repeating.
    HashMap(HashMap<u8, bool>),
    Extension(Extension),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Amount(i64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Point(i32, i32);

/// An extension type of MessagePack, with its tag and its content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "_ExtStruct")]
pub(super) struct Extension((i8, Bytes));

impl Value {
    pub(super) const LOSSY: Self = Self::Patch(Some(None));

    pub(super) fn random(random: &mut Rng) -> Self {
        let count = 1 << random.u8(..7);
        match random.u8(..6) {
            0 => {
                let key = (random.u8(..), random.i16(..));
                Self::Record { key, value: Box::new(Self::random(random)) }
            }
            1 => Self::List(repeat_with(|| Self::leaf(random)).take(count / 4).collect()),
            2 => Self::Map(repeat_with(|| (random.u16(..), Self::Empty)).take(count).collect()),
            _ => Self::leaf(random),
        }
    }

    fn leaf(random: &mut Rng) -> Self {
        let length = random.usize(..64);
        let shift = random.u8(..128);
        match random.u8(..16) {
            0 => Self::Empty,
            1 => Self::Marker(Marker),
            2 => Self::Flag(random.bool()),
            3 => Self::Letter(random.char(..)),
            4 => Self::Text(repeat_with(|| random.char('\0'..='ÿ')).take(length).collect()),
            5 => Self::Bytes(repeat_with(|| random.u8(..)).take(length).collect()),
            6 => Self::Signed(random.i128(..) >> shift),
            7 => Self::Unsigned(random.u128(..) >> shift),
            8 => Self::Float(random.f64() - 0.5),
            9 => Self::Address(random.u32(..).to_be_bytes().into()),
            10 => Self::Amount(Amount(random.i64(..))),
            11 => Self::Point(Point(random.i32(..), random.i32(..))),
            12 => Self::Range(random.u8(..), random.u8(..)),
            13 => Self::HashMap([(random.u8(..), random.bool())].into()),
            14 => Self::Extension(Extension((random.i8(..), vec![0; length].into()))),
            _ => Self::Patch(random.choice([None, Some(None), Some(Some(0))]).unwrap()),
        }
    }

    /// Returns whether the encoding would change this value.
    pub(super) fn is_lossy(&self) -> bool {
        match self {
            Self::Record { value, .. } => value.is_lossy(),
            Self::List(values) => values.iter().any(Self::is_lossy),
            Self::Map(values) => values.values().any(Self::is_lossy),
            _ => *self == Self::LOSSY,
        }
    }
}
