//! The bodies of requests and responses.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// How deeply the arrays and maps of a response may nest. Decoding is recursive, and must not overflow the stack.
const MAX_DEPTH: usize = 128;

/// Encodes a value in MessagePack. Fields are encoded by name, so a later version of the service can add some.
/// Like the service, this uses serde's human-readable form, in which a UUID is text.
pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut to = rmp_serde::Serializer::new(Vec::new()).with_struct_map().with_human_readable();
    value.serialize(&mut to).map_err(|error| Error::Encode(error.into()))?;
    Ok(to.into_inner())
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    check_depth(body).map_err(|error| Error::Decode(error.into()))?;
    let mut from = rmp_serde::Deserializer::from_read_ref(body).with_human_readable();
    T::deserialize(&mut from).map_err(|error| Error::Decode(error.into()))
}

/// Walks the value without its type, because the decoder does not count the depth of enums.
fn check_depth(body: &[u8]) -> Result<(), rmp_serde::decode::Error> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    // This limit is exclusive.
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
    fn a_deeply_nested_response_does_not_overflow_the_stack() {
        decode::<Tree>(&tree(MAX_DEPTH)).unwrap();
        decode::<Tree>(&tree(MAX_DEPTH + 1)).unwrap_err();
        decode::<Tree>(&tree(1_000_000)).unwrap_err();
    }
}
