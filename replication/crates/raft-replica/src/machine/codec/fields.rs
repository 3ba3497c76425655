//! Computes a checksum for each top-level field of a state.
//!
//! The fields are found by running the state's `Serialize` implementation. Parsing a snapshot would
//! not work, because MessagePack encodes a struct and a map in the same way. The keys of a map,
//! which are user data, would then appear in a report as if they were field names.

use std::collections::BTreeMap;

use raft_shared::Fingerprint;
use rmp_serde::encode::Error;
use serde::ser::{Error as _, Impossible, SerializeStruct};
use serde::{Serialize, Serializer};

/// The checksum of each part of a state, by a name such as `state.jobs`.
pub(crate) type StateChecksums = BTreeMap<String, u64>;

/// The name under which the checksum of the whole state is reported, if the state has no named
/// fields.
pub(crate) const WHOLE_STATE: &str = "state";

/// Returns a checksum for each field of a struct, or a single one for any other value.
pub(crate) fn checksums(state: &impl Serialize) -> Result<StateChecksums, Error> {
    // First try to serialize the state as a struct. An error normally means that the state is not a
    // struct, so it is ignored. If the error has another cause, it occurs again when the whole
    // state is serialized below, and is returned from there.
    if let Ok(fields) = state.serialize(Fields::default()) {
        return Ok(fields);
    }
    let checksum = Fingerprint::of(state)?.into();
    Ok([(WHOLE_STATE.to_owned(), checksum)].into())
}

/// A serializer that accepts only a struct with named fields, or a newtype around one.
#[derive(Default)]
struct Fields(StateChecksums);

type Name = &'static str;
type Never = Impossible<StateChecksums, Error>;

macro_rules! refuse {
    ($($method:ident$(<$value:ident>)?($($argument:ty),*) -> $result:ty;)*) => {$(
        fn $method$(<$value: Serialize + ?Sized>)?(self, $(_: $argument),*) -> Result<$result, Error> {
            Err(Error::custom("the state has no named fields"))
        }
    )*};
}

impl Serializer for Fields {
    type Ok = StateChecksums;
    type Error = Error;
    type SerializeStruct = Self;
    type SerializeSeq = Never;
    type SerializeMap = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<StateChecksums, Error> {
        value.serialize(self)
    }

    refuse! {
        serialize_bool(bool) -> Self::Ok;
        serialize_i8(i8) -> Self::Ok;
        serialize_i16(i16) -> Self::Ok;
        serialize_i32(i32) -> Self::Ok;
        serialize_i64(i64) -> Self::Ok;
        serialize_u8(u8) -> Self::Ok;
        serialize_u16(u16) -> Self::Ok;
        serialize_u32(u32) -> Self::Ok;
        serialize_u64(u64) -> Self::Ok;
        serialize_f32(f32) -> Self::Ok;
        serialize_f64(f64) -> Self::Ok;
        serialize_char(char) -> Self::Ok;
        serialize_str(&str) -> Self::Ok;
        serialize_bytes(&[u8]) -> Self::Ok;
        serialize_none() -> Self::Ok;
        serialize_some<T>(&T) -> Self::Ok;
        serialize_unit() -> Self::Ok;
        serialize_unit_struct(Name) -> Self::Ok;
        serialize_unit_variant(Name, u32, Name) -> Self::Ok;
        serialize_newtype_variant<T>(Name, u32, Name, &T) -> Self::Ok;
        serialize_seq(Option<usize>) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(Name, usize) -> Never;
        serialize_tuple_variant(Name, u32, Name, usize) -> Never;
        serialize_struct_variant(Name, u32, Name, usize) -> Never;
    }
}

impl SerializeStruct for Fields {
    type Ok = StateChecksums;
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: Name,
        value: &T,
    ) -> Result<(), Error> {
        self.0.insert(format!("{WHOLE_STATE}.{name}"), Fingerprint::of(&value)?.into());
        Ok(())
    }

    fn end(self) -> Result<StateChecksums, Error> {
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[derive(Serialize)]
    struct Club {
        members: HashSet<u32>,
        score: (u32, u32),
    }

    fn club(score: (u32, u32)) -> StateChecksums {
        checksums(&Club { members: (0..100).collect(), score }).unwrap()
    }

    #[test]
    fn only_the_field_that_differs_gets_another_checksum() {
        let won = club((2, 1));
        let lost = club((1, 2));
        assert_eq!(won["state.members"], lost["state.members"]);
        assert_ne!(won["state.score"], lost["state.score"]);
    }

    #[test]
    fn the_keys_of_a_map_are_not_taken_for_fields() {
        let balances = |cents: u32| checksums(&BTreeMap::from([("ada", cents)])).unwrap();
        assert_eq!(balances(1).into_keys().collect::<Vec<_>>(), ["state"]);
        assert_ne!(balances(1), balances(2));
    }
}
