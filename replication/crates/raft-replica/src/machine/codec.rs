//! Encodes the application's commands, responses and state as MessagePack with field names, so that
//! later versions can add fields.
//!
//! The encoder uses serde's *human-readable* form, in which a UUID or an IP address is the same
//! text as in JSON. Tools can therefore display a command without knowing its type. It is also the
//! only form that works with serde's `tag`, `untagged` and `flatten` attributes.

pub(crate) mod fields;
mod guard;
pub mod strict;

use std::io::{self, BufWriter, Read, Write};

use raft_shared::Fingerprint;
use rmp_serde::config::{DefaultConfig, HumanReadableConfig, StructMapConfig};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

pub(crate) use self::guard::ChangedValue;
use self::guard::MAX_STATE_DEPTH;
use self::strict::{PRIVATE_KEY_PREFIX, UnknownFields};

/// The encoding of `()` and `None`.
const NIL: u8 = 0xc0;
pub(crate) const UNIT: &[u8] = &[NIL];

/// How deeply commands and responses may nest. Without a limit, one command could overflow the
/// stack of all servers.
const MAX_DEPTH: usize = 128;

type Config = HumanReadableConfig<StructMapConfig<DefaultConfig>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error(transparent)]
    Encode(#[from] rmp_serde::encode::Error),
    #[error(transparent)]
    Decode(#[from] rmp_serde::decode::Error),
    #[error(
        "it decodes as another value; look for a `Some` around `None`, `()` or null, and for attributes of serde that \
         act in one direction only"
    )]
    Changed,
    #[error(
        "it has a key that begins with `{PRIVATE_KEY_PREFIX}`, which serde_json reserves for itself"
    )]
    PrivateKey,
}

/// Appends the encoding of a command to a buffer. Then decodes those bytes again, and returns the
/// decoded command, which is the value that `apply` will get.
///
/// This round trip catches bad commands before they enter the log. A command that cannot be decoded
/// is refused, because it would stop all servers. A command that decodes as a different value is
/// refused too. The two values are compared by what `Serialize` writes for them, so the loss of a
/// field with `skip_serializing` goes unnoticed.
///
/// A command is also refused if it contains a map key that [serde_json reserves for
/// itself](PRIVATE_KEY_PREFIX), even if the command decodes correctly. This is because `apply`
/// could move the key into a `serde_json::Value` in the state, and that value might then be decoded
/// wrongly from a snapshot. [`decode_command`] must still accept such keys. Otherwise a command
/// that is already in a log would stop all servers.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(
    command: &T,
    to: &mut Vec<u8>,
) -> Result<T, CodecError> {
    let start = to.len();
    let findings = guard::serialize(command, &mut serializer(&mut *to))?;
    if findings.has_private_key.get() {
        return Err(CodecError::PrivateKey);
    }
    let bytes = &to[start..];
    // Check the nesting depth by decoding into `IgnoredAny`, because `rmp-serde` does not count
    // nested enums towards its depth limit when it decodes the real type. Each level takes at least
    // one byte, so a short command cannot be too deep.
    if bytes.len() >= MAX_DEPTH {
        decode_response::<IgnoredAny>(bytes)?;
    }
    let decoded = decode_command(bytes)?;
    compare(command, &decoded)?;
    Ok(decoded)
}

/// Decodes a command.
///
/// An unknown field is ignored if its value is nil, the encoding of `None`. This lets a newer
/// program add an `Option` field to a command. An unknown field with any other value is an error,
/// because newer servers would act on the field while this server would not, and their states would
/// diverge. Even `0` and `false` are errors, because `Some(0)` is encoded like `0`.
pub(crate) fn decode_command<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    from.set_max_depth(MAX_DEPTH);
    Ok(strict::deserialize(&mut from, UnknownFields::IgnoreNil)?)
}

/// Appends a response to a buffer.
pub(crate) fn encode_response<T: Serialize + DeserializeOwned>(
    response: &T,
    to: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let bytes = append(response, to)?;
    // Check that the response decodes as the same value. Decoding is expensive, so do it only if
    // the bytes may contain a nil: a nil is the only encoding that can silently change its meaning,
    // as when `Some(None)` comes back as `None`.
    //
    // Other mistakes are caught elsewhere. `Simulation` finds changes that serde attributes cause,
    // and the proposer reports a response that cannot be decoded at all.
    if size_of::<T>() > 0 && bytes.contains(&NIL) {
        compare(response, &decode_response(bytes)?)?;
    }
    Ok(())
}

pub(crate) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    from.set_max_depth(MAX_DEPTH);
    Ok(T::deserialize(&mut from)?)
}

/// Encodes a state into a file. If the state contains a value that would decode as a different
/// value, such as `Some(None)`, the file is still written, and the result names the field that
/// contains the value.
pub(super) fn write_state(
    state: &impl Serialize,
    file: &mut dyn Write,
) -> io::Result<Option<ChangedValue>> {
    // The encoder makes many tiny writes. A local buffer saves a dynamic call for each of them.
    let mut file = BufWriter::new(file);
    let mut to = serializer(&mut file);
    let findings = guard::serialize(state, &mut to).map_err(|error| match error {
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        error => io::Error::other(format!("the state cannot be encoded: {error}")),
    })?;
    file.flush()?;
    Ok(findings.changed.get())
}

/// Decodes a state from a file. The depth limit is high enough for everything that [`write_state`]
/// can write.
pub(super) fn read_state<T: DeserializeOwned>(file: &mut dyn Read) -> io::Result<T> {
    let mut from = rmp_serde::Deserializer::new(file).with_human_readable();
    // The decoder needs twice the encoder's depth limit, because the encoder counts an enum variant
    // with fields as one level, while MessagePack stores it as two. Add a small margin, because the
    // decoder fails when it reaches its limit, not only when it exceeds it.
    from.set_max_depth(2 * MAX_STATE_DEPTH + 2);
    T::deserialize(&mut from).map_err(io::Error::other)
}

/// Appends a value to a buffer without checking that it can be decoded, and returns its bytes.
pub(crate) fn append<'a>(
    value: &impl Serialize,
    to: &'a mut Vec<u8>,
) -> Result<&'a [u8], CodecError> {
    let start = to.len();
    // `guard::serialize` reports values such as `Some(None)`, which usually decode as something
    // else. Ignore that report here, because a serde attribute can make such a value decode
    // correctly. Callers that need to know must decode the bytes, and pass the result to `compare`.
    let _suspect = guard::serialize(value, &mut serializer(&mut *to))?;
    Ok(&to[start..])
}

fn serializer<W: Write>(to: W) -> rmp_serde::Serializer<W, Config> {
    rmp_serde::Serializer::new(to).with_struct_map().with_human_readable()
}

/// Fails unless both values serialize to the same data, ignoring the order within sequences and
/// maps.
pub(crate) fn compare<T: Serialize>(original: &T, decoded: &T) -> Result<(), CodecError> {
    if Fingerprint::of(original)? != Fingerprint::of(decoded)? {
        return Err(CodecError::Changed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use serde::{Deserialize, Deserializer};
    use serde_json::{Value, json};

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Nested {
        Leaf,
        Inner(Box<Nested>),
    }

    fn encode_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::new();
        super::encode_command(command, &mut bytes).map(|_| bytes)
    }

    #[test]
    fn values_that_would_change_are_refused() {
        assert!(matches!(encode_command(&Some(None::<u8>)), Err(CodecError::Changed)));
        assert!(matches!(encode_response(&Some(()), &mut Vec::new()), Err(CodecError::Changed)));
        let map: HashMap<u8, Option<u128>> = (0..50).map(|key| (key, None)).collect();
        assert!(encode_command(&map).is_ok() && encode_response(&map, &mut Vec::new()).is_ok());
        assert!(encode_command(&(0..50).collect::<HashSet<u8>>()).is_ok());
    }

    #[test]
    fn a_private_key_of_serde_json_is_refused_in_a_new_command_but_not_in_the_log() {
        for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
            let patch = serde_json::Map::from_iter([(key.to_owned(), json!(1))]);
            assert!(matches!(encode_command(&patch), Err(CodecError::PrivateKey)));
            let nested = json!([{"a": 1, "b": {"": 2, key: 3}}]);
            assert!(matches!(encode_command(&nested), Err(CodecError::PrivateKey)));
            encode_command(&json!({"as a value": key})).unwrap();

            let mut logged = Vec::new();
            append(&patch, &mut logged).unwrap();
            assert_eq!(decode_command::<serde_json::Map<_, _>>(&logged).unwrap(), patch);
        }
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Order {
        Place { items: Vec<Option<Item>> },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Item {
        name: String,
    }

    /// Decodes an order whose item contains these values in two fields that `Item` lacks.
    fn decode_with_unknown_fields(color: &Value, size: &Value) -> Result<Order, CodecError> {
        let item = json!({"color": color, "name": "cap", "size": size});
        let order = json!({"Place": {"items": [item], "note": null}});
        decode_command(&rmp_serde::to_vec_named(&order).unwrap())
    }

    #[test]
    fn unknown_fields_that_are_nil_are_ignored_at_any_depth() {
        let order = decode_with_unknown_fields(&Value::Null, &Value::Null).unwrap();
        assert_eq!(order, Order::Place { items: vec![Some(Item { name: "cap".to_owned() })] });
    }

    #[test]
    fn an_unknown_field_with_any_other_value_is_an_error() {
        for value in [json!(0), json!(false), json!(""), json!([]), json!({}), json!([null])] {
            let first = decode_with_unknown_fields(&value, &Value::Null).unwrap_err();
            assert!(first.to_string().ends_with("`color`"), "{value}: {first}");
            let last = decode_with_unknown_fields(&Value::Null, &value).unwrap_err();
            assert!(last.to_string().ends_with("`size`"), "{value}: {last}");
        }
    }

    #[test]
    fn a_nil_field_is_ignored_next_to_a_field_that_borrows_its_text() {
        fn parse<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
            let text = <&str>::deserialize(from)?;
            text.parse().map_err(serde::de::Error::custom)
        }

        #[derive(Deserialize)]
        struct Listen {
            #[serde(deserialize_with = "parse")]
            port: u16,
        }

        let bytes = rmp_serde::to_vec_named(&json!({"port": "80", "note": null})).unwrap();
        assert_eq!(decode_command::<Listen>(&bytes).unwrap().port, 80);
    }

    #[test]
    fn an_unknown_field_is_checked_in_each_kind_of_container() {
        #[derive(Debug, PartialEq, Deserialize)]
        enum Outer {
            Newtype(Box<Outer>),
            Tuple(std::net::IpAddr, Inner),
        }

        #[derive(Debug, PartialEq, Deserialize)]
        struct Inner(HashMap<String, Item>);

        let decode = |size: Value| {
            let items = json!({"first": {"name": "cap", "size": size}});
            let command = json!({"Newtype": {"Tuple": ["127.0.0.1", items]}});
            decode_command::<Outer>(&rmp_serde::to_vec_named(&command).unwrap())
        };
        decode(Value::Null).unwrap();
        assert_eq!(decode(json!(0)).unwrap_err().to_string(), "unknown field `size`");
    }

    #[test]
    fn a_field_cannot_be_added_to_a_unit_variant_or_a_tuple() {
        let encode = |command: Value| rmp_serde::to_vec_named(&command).unwrap();
        assert!(decode_command::<Nested>(&encode(json!({"Leaf": {"note": null}}))).is_err());
        assert!(decode_command::<(u8, u8)>(&encode(json!([1, 2, null]))).is_err());
    }

    #[test]
    fn any_type_can_be_a_key() {
        encode_command(&HashMap::from([(std::net::IpAddr::from([127, 0, 0, 1]), 1)])).unwrap();
        encode_command(&HashMap::from([(uuid::Uuid::max(), 1)])).unwrap();
        encode_command(&HashMap::from([((1, 'a'), 1)])).unwrap();
    }

    #[test]
    fn a_wide_integer_is_an_ordinary_one_while_it_fits() {
        let encoded = encode_command(&(5_u128, -5_i128, i128::from(u64::MAX))).unwrap();
        assert_eq!(encoded, encode_command(&(5, -5, u64::MAX)).unwrap());
        encode_command(&(u128::MAX, i128::MIN, i128::from(i64::MIN) - 1)).unwrap();
    }

    #[test]
    fn a_patch_that_would_clear_a_field_it_does_not_name_is_refused() {
        #[derive(Serialize, Deserialize)]
        struct Edit {
            #[serde(flatten)]
            patch: Patch,
        }

        #[derive(Serialize, Deserialize)]
        struct Patch {
            #[serde(default, deserialize_with = "present")]
            city: Option<Option<u8>>,
        }

        fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
            Option::deserialize(from).map(Some)
        }

        let encode = |city| encode_command(&Edit { patch: Patch { city } });
        assert!(matches!(encode(None), Err(CodecError::Changed)));
        encode(Some(None)).unwrap();
        encode(Some(Some(1))).unwrap();
    }

    #[test]
    fn a_conversion_that_acts_in_one_direction_is_refused() {
        #[derive(Serialize, Deserialize)]
        struct Name(#[serde(deserialize_with = "lowercase")] String);

        fn lowercase<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
            Ok(String::deserialize(from)?.to_lowercase())
        }

        assert!(matches!(encode_command(&Name("Ada".into())), Err(CodecError::Changed)));
        encode_command(&Name("ada".into())).unwrap();
    }

    #[test]
    fn a_command_that_could_overflow_the_stack_is_refused() {
        let nest = |depth| (0..depth).fold(Nested::Leaf, |inner, _| Nested::Inner(inner.into()));
        assert!(encode_command(&nest(30)).is_ok());
        assert!(encode_command(&nest(MAX_DEPTH)).is_err());
    }
}
