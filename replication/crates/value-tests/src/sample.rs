//! The types that the service and its test share.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use chrono::{DateTime, FixedOffset, NaiveDate, Utc};
use jiff::{Span, Timestamp, ZonedDateTime, civil};
use raft_service::raft_replica::Bytes;
use raft_service::schemars::{self, JsonSchema};
use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use uuid::Uuid;

/// A sample, and the text that `Debug` gave for it in the server.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Seen {
    pub debug: String,
    pub sample: Sample,
}

/// Uses a type both as a key and as a value.
type Map<T> = BTreeMap<T, T>;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub enum Sample {
    Uuid(#[schemars(with = "Map<String>")] Map<Uuid>),
    ChronoUtc(#[schemars(with = "Map<String>")] Map<DateTime<Utc>>),
    ChronoOffset(#[schemars(with = "Map<String>")] Map<DateTime<FixedOffset>>),
    ChronoDate(#[schemars(with = "Map<String>")] Map<NaiveDate>),
    JiffTimestamp(#[schemars(with = "Map<String>")] Map<Timestamp>),
    JiffZoned(#[schemars(with = "Map<String>")] Map<ZonedDateTime>),
    JiffDate(#[schemars(with = "Map<String>")] Map<civil::Date>),
    JiffSpan(#[schemars(with = "String")] Span),
    Decimal(#[schemars(with = "Map<String>")] Map<Decimal>),
    Json(Value),
    Address(Map<IpAddr>),
    Socket(Map<SocketAddr>),
    Integer(Map<i64>),
    Unsigned128(Map<u128>),
    Signed128(Map<i128>),
    Letter(Map<char>),
    Switch(Map<bool>),
    Colour(Map<Colour>),
    Pair(#[schemars(with = "Map<String>")] Map<(u8, u8)>),
    Floats(f32, f64),
    Bytes(#[schemars(with = "Vec<u8>")] Bytes),
    Time(SystemTime, Duration),

    #[serde(rename = "renamed", alias = "aliased", rename_all = "camelCase")]
    Rename {
        first_name: String,
    },
    RenameOneWay {
        #[serde(rename(serialize = "b"))]
        a: u8,
    },
    Default {
        #[serde(default = "seven")]
        count: u8,
    },
    Skip {
        #[serde(skip)]
        cache: u8,
    },
    SkipSerializing {
        #[serde(default, skip_serializing)]
        password: String,
    },
    SkipDeserializing {
        #[serde(skip_deserializing)]
        count: u8,
    },
    SkipIf {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    },
    SkipIfWithoutDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    },
    SkipIfWithOtherDefault {
        #[serde(default = "seven", skip_serializing_if = "is_zero")]
        count: u8,
    },
    With(
        #[serde(with = "chrono::serde::ts_seconds")]
        #[schemars(with = "i64")]
        DateTime<Utc>,
    ),
    SerializeWith(#[serde(serialize_with = "serialize_half")] u8),
    DeserializeWith(#[serde(deserialize_with = "deserialize_half")] u8),
    Transparent(Map<Id>),
    Converted(Percent),
    DenyUnknownFields(Closed),
    Tag(Internal),
    TagAndContent(Adjacent),
    Untagged(Vec<Untagged>),
    Flatten {
        #[serde(flatten)]
        order: Order,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    },
    Patch(Patch),
    FlatPatch {
        #[serde(flatten)]
        patch: Patch,
    },
    SparsePatch {
        #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
        city: Option<Option<String>>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Colour {
    Red,
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Id {
    #[schemars(with = "String")]
    uuid: Uuid,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Percent(u8);

impl TryFrom<String> for Percent {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.trim_end_matches('%').parse().map(Self)
    }
}

impl From<Percent> for String {
    fn from(Percent(number): Percent) -> Self {
        format!("{number}%")
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Closed {
    note: Option<String>,
}

/// Serde buffers this under `tag`, `untagged` and `flatten`, and then always expects the
/// human-readable forms.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Order {
    id: Id,
    host: IpAddr,
    #[schemars(with = "String")]
    placed: DateTime<Utc>,
    #[schemars(with = "String")]
    due: Timestamp,
    #[schemars(with = "String")]
    price: Decimal,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
pub enum Internal {
    Order(Order),
    Wide { amount: u128 },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", content = "content")]
pub enum Adjacent {
    Order(Order),
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Untagged {
    Whole(i64),
    Fraction(f64),
    Host(IpAddr),
    Text(String),
    Order(Order),
}

/// An absent field stays as it is, and `null` clears it. But both are encoded as nil.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Patch {
    #[serde(default, deserialize_with = "present")]
    city: Option<Option<String>>,
}

fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(from).map(Some)
}

fn seven() -> u8 {
    7
}

fn is_zero(count: &u8) -> bool {
    *count == 0
}

fn serialize_half<S: Serializer>(number: &u8, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u8(number / 2)
}

fn deserialize_half<'de, D: Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
    Ok(u8::deserialize(from)? / 2)
}
