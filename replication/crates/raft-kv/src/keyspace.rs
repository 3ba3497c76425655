//! The keys, with their values, expiry times and versions.

use std::collections::HashSet;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Absent keys share this many versions.
const BUCKETS: u64 = 1 << 16;

/// A copy of a shorter value takes less memory than the rest of its entry, so sharing it is not
/// worth a lookup.
const MIN_SHARED_BYTES: usize = 64;

/// The values by the hash of their key, and the key.
type Values = OrdMap<(u64, Bytes), Value>;

/// The collections are persistent, so a clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredKeyspace")]
pub struct Keyspace {
    /// Ordered by the hashes of the keys, so that a hash can serve as the cursor of a scan on any
    /// server.
    values: Values,
    #[serde(skip)]
    expiring: OrdSet<(Timestamp, Bytes)>,
    /// Counts the insertions.
    revision: u64,
    /// The last revision that created a key in each bucket. This shows in bounded memory that a
    /// watched key may have been created and deleted again.
    created: OrdMap<u64, u64>,
}

/// A keyspace as a snapshot contains it.
///
/// Loading a snapshot must not take more memory than the server used when it wrote it, or no server
/// could restart. The loaded keyspace therefore shares memory wherever the original could: between
/// the values that `COPY` duplicated, and between the two occurrences of a key that expires.
#[derive(Deserialize)]
struct StoredKeyspace {
    #[serde(deserialize_with = "share_equal_values")]
    values: Values,
    revision: u64,
    created: OrdMap<u64, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Value {
    pub data: Bytes,
    pub expires: Option<Timestamp>,
    revision: u64,
}

/// Differs after each change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    Present(u64),
    Absent(u64),
}

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Keyspace {
    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn get(&self, key: &Bytes) -> Option<&Value> {
        self.values.get(&(hash(key), key.clone()))
    }

    pub fn version(&self, key: &Bytes) -> Version {
        match self.get(key) {
            Some(value) => Version::Present(value.revision),
            None => Version::Absent(self.created.get(&bucket(key)).copied().unwrap_or(0)),
        }
    }

    pub fn insert(&mut self, key: Bytes, data: Bytes, expires: Option<Timestamp>) {
        self.revision += 1;
        let value = Value { data, expires, revision: self.revision };
        let old = self.values.insert((hash(&key), key.clone()), value);
        if let Some(old) = old {
            self.cancel_expiry(&key, &old);
        } else {
            self.created.insert(bucket(&key), self.revision);
        }
        if let Some(time) = expires {
            self.expiring.insert((time, key));
        }
    }

    pub fn remove(&mut self, key: &Bytes) -> Option<Value> {
        let old = self.values.remove(&(hash(key), key.clone()))?;
        self.cancel_expiry(key, &old);
        Some(old)
    }

    pub fn clear(&mut self) {
        self.values.clear();
        self.expiring.clear();
    }

    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.expiring.get_min().map(|(time, _)| *time)
    }

    pub fn remove_expired(&mut self, now: Timestamp) {
        while let Some((time, key)) = self.expiring.get_min() {
            if *time > now {
                break;
            }
            let key = key.clone();
            self.remove(&key);
        }
    }

    /// Returns the keys from a cursor on, each with its own cursor. Several keys can share a
    /// cursor.
    pub fn keys_from(&self, cursor: u64) -> impl Iterator<Item = (u64, &Bytes)> {
        self.values.range((cursor, Bytes::new())..).map(|((hash, key), _)| (*hash, key))
    }

    /// Returns the first key at or after a random hash. Keys are not equally likely, because the
    /// gaps between their hashes differ.
    pub fn random_key(&self, random: u64) -> Option<&Bytes> {
        let cursor = hash(&random.to_le_bytes());
        let (_, key) = self.keys_from(cursor).chain(self.keys_from(0)).next()?;
        Some(key)
    }

    /// Returns a checksum of all keys, values and expiry times.
    pub fn digest(&self) -> u64 {
        let mut sum = 0;
        for ((_, key), value) in &self.values {
            let expires = value.expires.map_or(0, |time| time.0);
            sum = xxh3_64_with_seed(key, sum);
            sum = xxh3_64_with_seed(&value.data, sum);
            sum = xxh3_64_with_seed(&expires.to_le_bytes(), sum);
        }
        sum
    }

    fn cancel_expiry(&mut self, key: &Bytes, old: &Value) {
        if let Some(time) = old.expires {
            self.expiring.remove(&(time, key.clone()));
        }
    }
}

impl From<StoredKeyspace> for Keyspace {
    fn from(StoredKeyspace { values, revision, created }: StoredKeyspace) -> Self {
        let mut expiring = OrdSet::new();
        for ((_, key), value) in &values {
            if let Some(time) = value.expires {
                expiring.insert((time, key.clone()));
            }
        }
        Self { values, expiring, revision, created }
    }
}

/// Decodes the values, and drops each duplicate before it reads the next value.
fn share_equal_values<'de, D: Deserializer<'de>>(from: D) -> Result<Values, D::Error> {
    struct Sharing;

    impl<'de> Visitor<'de> for Sharing {
        type Value = Values;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map of keys and values")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Values, A::Error> {
            let mut values = Values::new();
            let mut distinct = HashSet::<Bytes>::new();
            while let Some((key, mut value)) = entries.next_entry::<_, Value>()? {
                if value.data.len() >= MIN_SHARED_BYTES {
                    if let Some(equal) = distinct.get(&value.data) {
                        value.data = equal.clone();
                    } else {
                        distinct.insert(value.data.clone());
                    }
                }
                values.insert(key, value);
            }
            Ok(values)
        }
    }

    from.deserialize_map(Sharing)
}

impl Timestamp {
    /// Returns `None` if the time is too late for this system.
    pub fn to_system_time(self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_millis(self.0.max(0).unsigned_abs()))
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        let millis = time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        Self(i64::try_from(millis).unwrap_or(i64::MAX))
    }
}

/// Returns a hash of 53 bits, since some clients keep a cursor in a floating-point number.
fn hash(key: &[u8]) -> u64 {
    xxh3_64(key) >> 11
}

fn bucket(key: &[u8]) -> u64 {
    hash(key) % BUCKETS
}
