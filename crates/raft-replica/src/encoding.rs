//! The binary encoding of packets and files: serde with `postcard`.

use std::cell::RefCell;

use bytes::Bytes;
use postcard::ser_flavors::Size;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

thread_local! {
    /// The buffer that this thread decodes. Serde offers no other way to pass it to [`shared::deserialize`].
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// The bytes are not the encoding of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the data is malformed")]
pub(crate) struct Malformed;

/// Appends the encoding of one of the library's values to a buffer.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T, buffer: &mut Vec<u8>) {
    // A buffer that grows step by step would copy large commands several times.
    let result = postcard::serialize_with_flavor(value, Size::default()).and_then(|size| {
        buffer.reserve(size);
        postcard::to_io(value, buffer)
    });
    debug_assert!(result.is_ok(), "a vector accepts all bytes, and all lengths are known");
}

/// Decodes a value that fills the whole buffer.
pub(crate) fn decode<T: DeserializeOwned>(buffer: &Bytes) -> Result<T, Malformed> {
    SOURCE.set(buffer.clone());
    let result = postcard::take_from_bytes(buffer);
    SOURCE.take();
    match result {
        Ok((value, [])) => Ok(value),
        _ => Err(Malformed),
    }
}

/// [`shared`] bytes as an element of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice(#[serde(with = "shared")] pub Bytes);

/// Makes [`decode`] return a field as a slice of the buffer, without a copy. Use it with `#[serde(with)]`.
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

#[cfg(test)]
mod tests {
    use super::*;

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
