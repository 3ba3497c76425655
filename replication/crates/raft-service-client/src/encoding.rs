//! The bodies of requests and responses.

use raft_shared::Fingerprint;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// How deeply the arrays and maps of a response may nest. Decoding is recursive, and must not
/// overflow the stack.
const MAX_DEPTH: usize = 128;

/// Encodes a value in MessagePack. Fields are encoded by name, so that a later version of the
/// service can add fields. Like the service, this uses serde's human-readable form, in which a UUID
/// is text.
///
/// Fails if the value would decode as a different value. For example, `Some(None)` would decode as
/// `None`. The client has to check this, because the service sees only the decoded value and cannot
/// notice the change.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, Error> {
    serialize_unchanged(value).map_err(Error::Encode)
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    deserialize(body).map_err(|error| Error::Decode(error.into()))
}

fn serialize_unchanged<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
    let mut to = rmp_serde::Serializer::new(Vec::new()).with_struct_map().with_human_readable();
    value.serialize(&mut to)?;
    let body = to.into_inner();
    let decoded: T = deserialize(&body)?;
    if Fingerprint::of(value)? != Fingerprint::of(&decoded)? {
        let cause = "it decodes as another value; look for a `Some` around `None`, `()` or null, and for attributes of \
                     serde that act in one direction only";
        return Err(cause.into());
    }
    Ok(body)
}

fn deserialize<T: DeserializeOwned>(body: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    check_depth(body)?;
    let mut from = rmp_serde::Deserializer::from_read_ref(body).with_human_readable();
    T::deserialize(&mut from)
}

/// Fails if the body nests deeper than `MAX_DEPTH`. This is a separate pass that treats the body as
/// plain arrays and maps, because the depth limit of `rmp_serde` does not count nested enums when
/// it decodes a typed value.
fn check_depth(body: &[u8]) -> Result<(), rmp_serde::decode::Error> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    // `rmp_serde` fails as soon as the depth reaches its limit, so add one to allow exactly
    // `MAX_DEPTH` levels.
    deserializer.set_max_depth(MAX_DEPTH + 1);
    IgnoredAny::deserialize(&mut deserializer)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    enum Tree {
        Leaf,
        Node(#[expect(dead_code, reason = "only its decoding matters")] Box<Tree>),
    }

    fn tree(depth: usize) -> Vec<u8> {
        let mut body = b"\x81\xa4Node".repeat(depth);
        body.extend(b"\xa4Leaf");
        body
    }

    #[test]
    fn a_value_that_would_arrive_changed_is_refused() {
        assert!(matches!(encode(&Some(None::<u8>)), Err(Error::Encode(_))));
        assert!(matches!(encode(&Some(serde_json::Value::Null)), Err(Error::Encode(_))));
        encode(&Some(Some(0))).unwrap();
        encode(&std::collections::HashSet::<u8>::from_iter(0..50)).unwrap();
    }

    #[test]
    fn a_deeply_nested_response_does_not_overflow_the_stack() {
        decode::<Tree>(&tree(MAX_DEPTH)).unwrap();
        decode::<Tree>(&tree(MAX_DEPTH + 1)).unwrap_err();
        decode::<Tree>(&tree(1_000_000)).unwrap_err();
    }
}
