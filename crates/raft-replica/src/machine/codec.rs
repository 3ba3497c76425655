//! The encoding of the user's types: MessagePack with field names, so that the types can grow.

mod guard;
mod strict;

use std::io::{self, BufWriter, Read, Write};

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

pub(crate) use self::guard::ChangedValue;
use self::guard::MAX_STATE_DEPTH;
use self::strict::Strict;

/// The encoding of `()` and `None`.
const NIL: u8 = 0xc0;
pub(crate) const UNIT: &[u8] = &[NIL];

/// How deeply commands and responses may nest. Without a limit, one command could overflow the stack of all servers.
const MAX_DEPTH: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error(transparent)]
    Encode(#[from] rmp_serde::encode::Error),
    #[error(transparent)]
    Decode(#[from] rmp_serde::decode::Error),
    #[error("it has a value in the unknown field `{0}`")]
    UnknownField(String),
    #[error(
        "it decodes as another value; `Some(None)` and `Some(())` become `None`, so use an enum of your own"
    )]
    Changed,
}

/// Appends a command to a buffer. It is decoded once here, since a command that cannot be decoded stops all servers.
pub(super) fn encode_command<T: Serialize + DeserializeOwned>(
    command: &T,
    to: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let bytes = append(command, to)?;
    // The decoder counts the depth of nested enums only if it does not know their type. Each level takes a byte.
    if bytes.len() >= MAX_DEPTH {
        decode_response::<IgnoredAny>(bytes)?;
    }
    compare(command, &decode_command(bytes)?)
}

/// Decodes a command.
///
/// A field that is nil means the same as an absent one, so a newer program can add an `Option` to a command. An unknown
/// field with any other value is an error, because the servers that know it would apply a different command. That
/// includes zero and `false`, since `Some(0)` is encoded like `0`.
pub(crate) fn decode_command<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes);
    from.set_max_depth(MAX_DEPTH);
    let mut has_unknown_fields = false;
    let command = serde_ignored::deserialize(&mut from, |_| has_unknown_fields = true)?;
    if has_unknown_fields {
        check_unknown_fields::<T>(bytes)?;
    }
    Ok(command)
}

/// Fails unless each unknown field of a command is nil.
///
/// The command was decoded once already, so this can only fail at the unknown field that was reported last.
#[cold]
fn check_unknown_fields<T: DeserializeOwned>(bytes: &[u8]) -> Result<(), CodecError> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes);
    from.set_max_depth(MAX_DEPTH);
    let mut field = String::new();
    let result: Result<T, _> =
        serde_ignored::deserialize(Strict(&mut from), |path| field = path.to_string());
    match result {
        Ok(_) => Ok(()),
        Err(_) => Err(CodecError::UnknownField(field)),
    }
}

/// Appends a response to a buffer.
pub(crate) fn encode_response<T: Serialize + DeserializeOwned>(
    response: &T,
    to: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let bytes = append(response, to)?;
    // Only a nil can silently decode as another value. The proposer notices all other errors.
    if size_of::<T>() > 0 && bytes.contains(&NIL) {
        compare(response, &decode_response(bytes)?)?;
    }
    Ok(())
}

pub(crate) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes);
    from.set_max_depth(MAX_DEPTH);
    Ok(T::deserialize(&mut from)?)
}

/// Writes a state. Returns a value that the encoding changes, if there is one.
pub(super) fn write_state(
    state: &impl Serialize,
    file: &mut dyn Write,
) -> io::Result<Option<ChangedValue>> {
    // The many tiny writes are faster without dynamic dispatch.
    let mut file = BufWriter::new(file);
    let mut to = rmp_serde::Serializer::new(&mut file).with_struct_map();
    let changed = guard::serialize(state, &mut to).map_err(|error| match error {
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        error => io::Error::other(format!("the state cannot be encoded: {error}")),
    })?;
    file.flush()?;
    Ok(changed)
}

/// Reads a state. The limit of depth admits all that [`write_state`] writes.
pub(super) fn read_state<T: DeserializeOwned>(file: &mut dyn Read) -> io::Result<T> {
    let mut from = rmp_serde::Deserializer::new(file);
    // A variant with fields is two levels in MessagePack, and the decoder's limit is exclusive.
    from.set_max_depth(2 * MAX_STATE_DEPTH + 2);
    T::deserialize(&mut from).map_err(io::Error::other)
}

fn append<'a>(value: &impl Serialize, to: &'a mut Vec<u8>) -> Result<&'a [u8], CodecError> {
    let start = to.len();
    rmp_serde::encode::write_named(to, value)?;
    Ok(&to[start..])
}

/// Compares two values by their weights in an encoding that marks each `Some`.
fn compare<T: Serialize>(original: &T, decoded: &T) -> Result<(), CodecError> {
    let weight = |value| postcard::serialize_with_flavor::<T, _, _>(value, Weight(0));
    if weight(original) == weight(decoded) { Ok(()) } else { Err(CodecError::Changed) }
}

/// The size of an encoding, plus the values of its single bytes, such as the mark of a `Some`. Unlike the bytes, this
/// does not depend on the order of a `HashMap`.
struct Weight(u64);

impl Flavor for Weight {
    type Output = u64;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0 += 1 + u64::from(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0 += bytes.len() as u64;
        Ok(())
    }

    fn finalize(self) -> postcard::Result<u64> {
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Nested {
        Leaf,
        Inner(Box<Nested>),
    }

    fn encode_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::new();
        super::encode_command(command, &mut bytes).map(|()| bytes)
    }

    #[test]
    fn values_that_would_change_are_refused() {
        assert!(matches!(encode_command(&Some(None::<u8>)), Err(CodecError::Changed)));
        assert!(matches!(encode_response(&Some(()), &mut Vec::new()), Err(CodecError::Changed)));
        let map: HashMap<u8, Option<u128>> = (0..50).map(|key| (key, None)).collect();
        assert!(encode_command(&map).is_ok() && encode_response(&map, &mut Vec::new()).is_ok());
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
            assert!(first.to_string().ends_with(".color`"), "{value}: {first}");
            let last = decode_with_unknown_fields(&Value::Null, &value).unwrap_err();
            assert!(last.to_string().ends_with(".size`"), "{value}: {last}");
        }
    }

    #[test]
    fn a_nil_field_is_ignored_next_to_a_field_that_borrows_its_text() {
        fn parse<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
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
            let command = json!({"Newtype": {"Tuple": [{"V4": [127, 0, 0, 1]}, items]}});
            decode_command::<Outer>(&rmp_serde::to_vec_named(&command).unwrap())
        };
        decode(Value::Null).unwrap();
        assert!(matches!(decode(json!(0)), Err(CodecError::UnknownField(_))));
    }

    #[test]
    fn a_field_cannot_be_added_to_a_unit_variant_or_a_tuple() {
        let encode = |command: Value| rmp_serde::to_vec_named(&command).unwrap();
        assert!(decode_command::<Nested>(&encode(json!({"Leaf": {"note": null}}))).is_err());
        assert!(decode_command::<(u8, u8)>(&encode(json!([1, 2, null]))).is_err());
    }

    #[test]
    fn types_with_a_compact_form_survive() {
        encode_command(&std::net::IpAddr::from([127, 0, 0, 1])).unwrap();
    }

    #[test]
    fn a_command_that_could_overflow_the_stack_is_refused() {
        let nest = |depth| (0..depth).fold(Nested::Leaf, |inner, _| Nested::Inner(inner.into()));
        assert!(encode_command(&nest(30)).is_ok());
        assert!(encode_command(&nest(MAX_DEPTH)).is_err());
    }
}
