//! The encodings of bodies: JSON, and MessagePack with the names of fields and variants.
//!
//! Both use serde's human-readable form, so a UUID or an address is text.

mod finite;

use std::fmt::Display;
use std::io::Cursor;

use bytes::Bytes;
use raft_replica::strict::{self, UnknownFields};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use crate::failure::{Code, Failure};

/// How deeply the arrays and maps of a request may nest. A client would repeat a stack overflow on every server.
const MAX_DEPTH: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    Json,
    MessagePack,
}

/// An encoded command or query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Payload {
    pub format: Format,
    pub bytes: Bytes,
}

impl Format {
    pub(crate) const ALL: [Self; 2] = [Self::Json, Self::MessagePack];

    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::MessagePack => "application/msgpack",
        }
    }

    /// Encodes a response or an answer.
    pub(crate) fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, Failure> {
        match self {
            Self::Json if !finite::has_only_finite_numbers(value) => {
                Err(unencodable("JSON cannot express NaN or an infinity"))
            }
            Self::Json => serde_json::to_vec(value).map_err(unencodable),
            Self::MessagePack => {
                let bytes = Vec::with_capacity(128);
                let mut to =
                    rmp_serde::Serializer::new(bytes).with_struct_map().with_human_readable();
                value.serialize(&mut to).map_err(unencodable)?;
                Ok(to.into_inner())
            }
        }
    }
}

impl Payload {
    /// Decodes one value that fills the whole body. It must not contain unknown fields or non-finite numbers.
    pub(crate) fn decode<T: Serialize + DeserializeOwned>(&self) -> Result<T, Failure> {
        let value = self.decode_any_numbers()?;
        if !finite::has_only_finite_numbers(&value) {
            return Err(malformed("a number is NaN, infinite, or too large for its type"));
        }
        Ok(value)
    }

    fn decode_any_numbers<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        match self.format {
            Format::Json => {
                check_json_depth(&self.bytes)?;
                let mut from = serde_json::Deserializer::from_slice(&self.bytes);
                let value = decode_known_fields(&mut from)?;
                from.end().map_err(malformed)?;
                Ok(value)
            }
            Format::MessagePack => {
                check_message_pack(&self.bytes)?;
                let from = rmp_serde::Deserializer::from_read_ref(&self.bytes);
                decode_known_fields(&mut from.with_human_readable())
            }
        }
    }
}

fn decode_known_fields<'de, T: Deserialize<'de>>(
    from: impl Deserializer<'de>,
) -> Result<T, Failure> {
    strict::deserialize(from, UnknownFields::Refuse).map_err(malformed)
}

/// Counts the brackets outside of strings. The decoder finds all other mistakes.
fn check_json_depth(json: &[u8]) -> Result<(), Failure> {
    // Each level takes a byte.
    if json.len() <= MAX_DEPTH {
        return Ok(());
    }
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                bytes.next();
            }
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(too_deep());
        }
    }
    Ok(())
}

/// Walks the value without its type, since the decoder does not count the depth of the enums that it knows.
/// This also proves that each array is as long as it claims, before a collection reserves space for it.
fn check_message_pack(bytes: &[u8]) -> Result<(), Failure> {
    let mut from = rmp_serde::Deserializer::new(Cursor::new(bytes));
    // This limit is exclusive.
    from.set_max_depth(MAX_DEPTH + 1);
    match IgnoredAny::deserialize(&mut from) {
        Err(rmp_serde::decode::Error::DepthLimitExceeded) => Err(too_deep()),
        Err(error) => Err(malformed(error)),
        Ok(_) if from.position() < bytes.len() as u64 => Err(malformed("bytes follow the value")),
        Ok(_) => Ok(()),
    }
}

fn too_deep() -> Failure {
    malformed(format_args!("it nests deeper than {MAX_DEPTH} levels"))
}

fn malformed(cause: impl Display) -> Failure {
    Failure::new(Code::Malformed, format_args!("cannot decode the body: {cause}"))
}

pub(crate) fn unencodable(cause: impl Display) -> Failure {
    Failure::new(Code::InvalidResponse, format_args!("cannot encode the result: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Tree {
        Leaf { name: String },
        Inner(Box<Tree>),
    }

    /// Returns a tree whose encoding is nested this deep.
    fn tree(depth: usize, name: &str) -> Tree {
        let leaf = Tree::Leaf { name: name.to_owned() };
        (2..depth).fold(leaf, |inner, _| Tree::Inner(inner.into()))
    }

    fn decode(format: Format, bytes: Vec<u8>) -> Result<Tree, String> {
        let payload = Payload { format, bytes: bytes.into() };
        payload.decode().map_err(|failure| failure.detail)
    }

    #[test]
    fn both_formats_have_the_same_limit_of_depth() {
        for format in Format::ALL {
            let deepest = tree(MAX_DEPTH, "\\\"[{[{\\");
            assert_eq!(decode(format, format.encode(&deepest).unwrap()), Ok(deepest));
            let deeper = format.encode(&tree(MAX_DEPTH + 1, "")).unwrap();
            assert!(decode(format, deeper).unwrap_err().contains("deeper"));
        }
    }

    #[test]
    fn unknown_fields_and_surplus_bytes_are_refused() {
        for format in Format::ALL {
            let unknown = serde_json::json!({"Leaf": {"name": "", "colour": 1}});
            let error = decode(format, format.encode(&unknown).unwrap()).unwrap_err();
            assert!(error.contains("colour"), "{error}");

            let mut surplus = format.encode(&tree(2, "")).unwrap();
            surplus.push(b'1');
            assert!(decode(format, surplus).is_err());
        }
    }

    #[test]
    fn each_double_survives_json_with_all_its_bits() {
        let mut random = fastrand::Rng::with_seed(1);
        let doubles = (0..10_000).map(|_| f64::from_bits(random.u64(..)));
        for double in doubles.filter(|double| double.is_finite()) {
            let bytes = Format::Json.encode(&double).unwrap().into();
            let decoded: f64 = Payload { format: Format::Json, bytes }.decode().unwrap();
            assert_eq!(decoded.to_bits(), double.to_bits(), "{double}");
        }
    }

    #[test]
    fn json_refuses_a_result_that_it_would_turn_into_null() {
        for number in [f32::NAN, f32::INFINITY] {
            let result = Ok::<_, ()>(vec![(1, Some(number))]);
            assert_eq!(Format::Json.encode(&result).unwrap_err().code, Code::InvalidResponse);
            Format::MessagePack.encode(&result).unwrap();
        }
    }

    #[test]
    fn a_number_that_is_not_finite_after_decoding_is_refused() {
        /// Serde buffers the content of such an enum as an `f64`, and then casts it.
        #[derive(Debug, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Readings {
            Single(Vec<Option<f32>>),
        }

        let decode = |format: Format, number: f64| {
            let bytes = format.encode(&[1.0, number]).unwrap().into();
            Payload { format, bytes }.decode::<Readings>().map_err(|failure| failure.code)
        };
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert_eq!(decode(Format::MessagePack, number).unwrap_err(), Code::Malformed);
        }
        for format in Format::ALL {
            assert_eq!(decode(format, 1e300).unwrap_err(), Code::Malformed);
            assert!(decode(format, 1e30).is_ok());
        }
    }
}
