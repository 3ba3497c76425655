//! The binary encoding of packets and files: serde with `postcard`.

use std::cell::RefCell;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

thread_local! {
    /// The buffer that this thread decodes. Serde offers no other way to pass it to
    /// [`shared::deserialize`].
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// The bytes are not the encoding of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the data is malformed")]
pub(crate) struct Malformed;

/// Appends the encoding of one of the library's values to a buffer.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T, buffer: &mut Vec<u8>) {
    // A buffer that grows step by step would copy large commands several times.
    let result = postcard::serialized_size(value).and_then(|size| {
        buffer.reserve(size);
        postcard::serialize_with_flavor(value, &mut *buffer)
    });
    debug_assert!(result.is_ok(), "a vector accepts all bytes, and all lengths are known");
}

/// Decodes a value that fills the whole buffer.
pub(crate) fn decode<T: DeserializeOwned>(buffer: &Bytes) -> Result<T, Malformed> {
    SOURCE.set(buffer.clone());
    let result = postcard::from_bytes_exact(buffer);
    SOURCE.take();
    result.map_err(|_| Malformed)
}

/// [`shared`] bytes as an element of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice(#[serde(with = "shared")] pub Bytes);

/// Makes [`decode`] return a field as a slice of the buffer, without a copy. Use it with
/// `#[serde(with)]`.
pub(crate) mod shared {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Bytes, D::Error> {
        let slice = <&[u8]>::deserialize(from)?;
        Ok(super::SOURCE.with_borrow(|source| source.slice_ref(slice)))
    }
}

/// Encodes a field as MessagePack with the names of its own fields. Use it with `#[serde(with)]`.
///
/// Postcard identifies a field by its place, so any new field changes the format. With names, an
/// older release skips the fields that it does not know, and a newer one fills those that are
/// missing from their `#[serde(default)]`.
pub(crate) mod with_names {
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    /// Skipping an unknown field recurses, so a forged packet could otherwise overflow the stack.
    const MAX_DEPTH: usize = 16;

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let bytes = rmp_serde::to_vec_named(value).map_err(ser::Error::custom)?;
        to.serialize_bytes(&bytes)
    }

    pub(crate) fn deserialize<'a, T: DeserializeOwned, D: Deserializer<'a>>(
        from: D,
    ) -> Result<T, D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
        decoder.set_max_depth(MAX_DEPTH);
        T::deserialize(&mut decoder).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::ServerReport;

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(bound = "T: Serialize + DeserializeOwned")]
    struct Named<T>(#[serde(with = "with_names")] T);

    /// Decodes a report of a later release, which has a further field with this value.
    fn report_with_new_field(value: &serde_json::Value) -> Result<ServerReport, Malformed> {
        let report = json!({
            "role": "Leader", "term": 2, "committed": 9, "durable": 9, "applied": 8, "conditions": [],
            "a_new_field": value,
        });
        let buffer = postcard::to_vec(&Named(report)).unwrap();
        let Named(report) = decode(&buffer.into())?;
        Ok(report)
    }

    #[test]
    fn a_report_with_an_unknown_field_is_decoded_unless_that_is_deeply_nested() {
        let mut value = json!({"bytes": [1, 2]});
        assert_eq!(report_with_new_field(&value).unwrap().term, 2);
        for _ in 0..100 {
            value = json!([value]);
        }
        assert_eq!(report_with_new_field(&value), Err(Malformed));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Value(u8, #[serde(with = "shared")] Bytes);

    #[test]
    fn shared_bytes_are_a_slice_of_the_buffer() {
        let value = Value(7, "text".into());
        let mut buffer = Vec::new();
        encode(&value, &mut buffer);
        let buffer = Bytes::from(buffer);
        let decoded: Value = decode(&buffer).unwrap();
        assert_eq!(decoded, value);
        assert!(buffer.as_ptr_range().contains(&decoded.1.as_ptr()));
    }

    #[test]
    fn missing_and_surplus_bytes_are_malformed() {
        assert_eq!(decode::<Value>(&vec![7, 2, 0].into()), Err(Malformed));
        assert_eq!(decode::<Value>(&vec![7, 0, 0].into()), Err(Malformed));
    }
}
