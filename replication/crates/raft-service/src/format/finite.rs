//! Finds NaN and infinities in a value.
//!
//! Requests must not contain such numbers. Every comparison with NaN is false, so a validation that
//! rejects `seconds < 1.0 || seconds > 60.0` lets NaN through, and `apply` may then panic on all
//! servers. The search runs on the decoded value rather than on the body, because a large finite
//! number becomes infinite when it is decoded as an `f32`.
//!
//! Results are searched too if they are sent as JSON, because serde_json would silently encode such
//! a number as `null`.

use std::fmt::Display;

use serde::ser::{
    self, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};
use serde::{Serialize, Serializer};

pub(super) fn has_only_finite_numbers(value: &impl Serialize) -> bool {
    !matches!(value.serialize(Search), Err(Error::NotFinite))
}

/// A serializer that produces no output, and fails at the first float that is not finite.
struct Search;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("a number is not finite")]
    NotFinite,
    /// The value's `Serialize` implementation has failed. The search ignores this error, because
    /// the JSON or MessagePack encoder will run into the same error and report it.
    #[error("the value cannot be encoded")]
    Unencodable,
}

impl ser::Error for Error {
    fn custom<T: Display>(_: T) -> Self {
        Self::Unencodable
    }
}

/// Implements the methods for values that contain no float.
macro_rules! ignore {
    ($($method:ident($($type:ty),*))*) => {$(
        fn $method(self, $(_: $type),*) -> Result<(), Error> {
            Ok(())
        }
    )*};
}

/// Implements the methods for values that wrap another one.
macro_rules! descend {
    ($($method:ident($($type:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $(_: $type,)* value: &T) -> Result<(), Error> {
            value.serialize(self)
        }
    )*};
}

/// Implements the methods that begin a compound value.
macro_rules! begin {
    ($($method:ident($($type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = Self;

        fn $method(self, $(_: $type),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

type Name = &'static str;

impl Serializer for Search {
    type Ok = ();
    type Error = Error;

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() { Ok(()) } else { Err(Error::NotFinite) }
    }

    /// Skips values that serialize through `Display`, such as timestamps. The default
    /// implementation would format each of them into a string, which the search would then ignore.
    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }

    ignore! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    descend! {
        serialize_some() serialize_newtype_struct(Name) serialize_newtype_variant(Name, u32, Name)
    }

    begin! {
        serialize_seq(Option<usize>) -> SerializeSeq;
        serialize_tuple(usize) -> SerializeTuple;
        serialize_tuple_struct(Name, usize) -> SerializeTupleStruct;
        serialize_tuple_variant(Name, u32, Name, usize) -> SerializeTupleVariant;
        serialize_map(Option<usize>) -> SerializeMap;
        serialize_struct(Name, usize) -> SerializeStruct;
        serialize_struct_variant(Name, u32, Name, usize) -> SerializeStructVariant;
    }
}

/// Implements the traits for compound values.
macro_rules! parts {
    ($($compound:ident: $($method:ident($($type:ty)?))*;)*) => {$(
        impl $compound for Search {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $type,)? part: &T) -> Result<(), Error> {
                part.serialize(Self)
            })*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(Name);
    SerializeStructVariant: serialize_field(Name);
}
