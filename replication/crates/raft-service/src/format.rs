//! The encodings of bodies: JSON, and MessagePack with the names of fields and variants.
//!
//! Both formats use serde's human-readable representation, so a value such as a UUID or an IP
//! address is encoded as a string.

mod screening;

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use raft_replica::raft_cluster::{Finite, NOT_FINITE};
use raft_replica::strict::{self, UnknownFields};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::failure::{Code, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    Json,
    MessagePack,
}

/// An encoded command or query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequestBody {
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
            Self::Json => serde_json::to_vec(&Finite(value)).map_err(unencodable),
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

impl RequestBody {
    /// Decodes the body as a single value. Fails if the body does not pass the [screening], or if
    /// it contains trailing bytes, unknown fields or non-finite numbers.
    pub(crate) fn decode<T: Serialize + DeserializeOwned>(&self) -> Result<T, Failure> {
        let value = self.decode_any_numbers()?;
        if !has_only_finite_numbers(&value) {
            return Err(malformed("a number is NaN, infinite, or too large for its type"));
        }
        Ok(value)
    }

    fn decode_any_numbers<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        match self.format {
            Format::Json => {
                screening::check_json(&self.bytes)?;
                let mut from = serde_json::Deserializer::from_slice(&self.bytes);
                let value = decode_known_fields(&mut from)?;
                from.end().map_err(malformed)?;
                Ok(value)
            }
            Format::MessagePack => {
                screening::check_message_pack(&self.bytes)?;
                let from = rmp_serde::Deserializer::from_read_ref(&self.bytes);
                decode_known_fields(&mut from.with_human_readable())
            }
        }
    }
}

/// Returns whether a request is free of NaN and infinities.
///
/// Every comparison with NaN is false, so a validation that rejects `seconds < 1.0 || seconds >
/// 60.0` lets NaN through, and `apply` may then panic on all servers. This searches the decoded
/// value rather than the body, because a large finite number becomes infinite as an `f32`.
fn has_only_finite_numbers(value: &impl Serialize) -> bool {
    // Unlike JSON, MessagePack accepts any key of a map, so the search covers the whole value.
    let mut nowhere = rmp_serde::Serializer::new(io::sink()).with_human_readable();
    // Any other error is left to the code that really encodes the value.
    let searched = Finite(value).serialize(&mut nowhere);
    !matches!(searched, Err(rmp_serde::encode::Error::Syntax(message)) if message == NOT_FINITE)
}

fn decode_known_fields<'de, T: Deserialize<'de>>(
    from: impl Deserializer<'de>,
) -> Result<T, Failure> {
    strict::deserialize(from, UnknownFields::Refuse).map_err(malformed)
}

fn malformed(cause: impl Display) -> Failure {
    Failure::new(Code::Malformed, format_args!("cannot decode the body: {cause}"))
}

pub(crate) fn unencodable(cause: impl Display) -> Failure {
    Failure::new(Code::InvalidResponse, format_args!("cannot encode the result: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::screening::MAX_DEPTH;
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
        let body = RequestBody { format, bytes: bytes.into() };
        body.decode().map_err(|failure| failure.detail)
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
            let unknown = json!({"Leaf": {"name": "", "colour": 1}});
            let error = decode(format, format.encode(&unknown).unwrap()).unwrap_err();
            assert!(error.contains("colour"), "{error}");

            let mut surplus = format.encode(&tree(2, "")).unwrap();
            surplus.push(b'1');
            assert!(decode(format, surplus).is_err());
        }
    }

    #[test]
    fn a_private_key_of_serde_json_is_refused_however_it_is_spelled() {
        let decode = |format, bytes: &[u8]| {
            RequestBody { format, bytes: Bytes::copy_from_slice(bytes) }.decode::<Value>()
        };
        let key = "$serde_json::private::RawValue";
        for format in Format::ALL {
            let as_key = format.encode(&json!([{"a": {key: "[1]"}}])).unwrap();
            assert!(decode(format, &as_key).unwrap_err().detail.contains("reserves"));
            let as_value = json!({"$a": key, "\"b": [key, key]});
            assert_eq!(decode(format, &format.encode(&as_value).unwrap()).unwrap(), as_value);
        }
        for json in [
            r#"{"\u0024serde_json::private::RawValue":"1"}"#,
            r#"{"$serde_json::priv\u0061te::Number" : "1"}"#,
        ] {
            assert!(decode(Format::Json, json.as_bytes()).unwrap_err().detail.contains("reserves"));
        }
    }

    #[test]
    fn each_double_survives_json_with_all_its_bits() {
        let mut random = fastrand::Rng::with_seed(1);
        let doubles = (0..10_000).map(|_| f64::from_bits(random.u64(..)));
        for double in doubles.filter(|double| double.is_finite()) {
            let bytes = Format::Json.encode(&double).unwrap().into();
            let decoded: f64 = RequestBody { format: Format::Json, bytes }.decode().unwrap();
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
            RequestBody { format, bytes }.decode::<Readings>().map_err(|failure| failure.code)
        };
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert_eq!(decode(Format::MessagePack, number).unwrap_err(), Code::Malformed);
        }
        for format in Format::ALL {
            assert_eq!(decode(format, 1e300).unwrap_err(), Code::Malformed);
            assert!(decode(format, 1e30).is_ok());
        }
    }

    #[test]
    fn only_numbers_decide_the_search() {
        #[derive(Serialize)]
        enum Query {
            #[serde(skip_serializing)]
            Unencodable,
        }

        let with_tuple_as_key = |number: f64| BTreeMap::from([((1, 2), number)]);
        assert!(has_only_finite_numbers(&with_tuple_as_key(1.0)));
        assert!(!has_only_finite_numbers(&with_tuple_as_key(f64::NAN)));
        assert!(has_only_finite_numbers(&Query::Unencodable));
    }
}
