//! Compares two values whose type implements `Serialize`, but not necessarily `PartialEq`, by
//! hashing each of them.
//!
//! Comparing the encoded bytes would give wrong results. MessagePack encodes `Some(None)` and
//! `None` alike, which would hide a difference. And a `HashMap` or a `HashSet` iterates in another
//! order after it is decoded, which would look like a difference.

use rmp_serde::encode::Error;
use serde::ser::{
    SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};
use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A hash of everything that a value passes to a serializer, apart from the order within its
/// sequences and maps.
///
/// This type is also the serializer. It holds the hash of everything that was serialized so far,
/// and each method returns a new hash that includes the method's argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64);

/// A tag that is mixed into the hash, so that values such as `None` and `Some(None)` get different
/// hashes although they contain the same data.
enum Mark {
    None,
    Some,
    Unit,
    Sequence,
    Map,
}

impl Fingerprint {
    /// Hashes a value.
    ///
    /// # Errors
    ///
    /// Fails if the `Serialize` implementation of the value does.
    pub fn of(value: &impl Serialize) -> Result<Self, Error> {
        value.serialize(Self(0))
    }

    #[inline]
    fn with(self, bytes: &[u8]) -> Self {
        Self(xxh3_64_with_seed(bytes, self.0))
    }

    #[inline]
    fn with_mark(self, mark: Mark) -> Self {
        // Repeat the tag three times. No number type is three bytes long, so a tag is never hashed
        // like a number.
        self.with(&[mark as u8; 3])
    }

    #[inline]
    fn with_variant(self, index: u32) -> Self {
        self.with(&index.to_le_bytes())
    }
}

impl From<Fingerprint> for u64 {
    fn from(fingerprint: Fingerprint) -> Self {
        fingerprint.0
    }
}

macro_rules! numbers {
    ($($method:ident($type:ty))*) => {$(
        #[inline]
        fn $method(self, number: $type) -> Result<Self, Error> {
            Ok(self.with(&number.to_le_bytes()))
        }
    )*};
}

type Name = &'static str;

impl Serializer for Fingerprint {
    type Ok = Self;
    type Error = Error;
    type SerializeSeq = Unordered;
    type SerializeMap = Unordered;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64)
    }

    fn serialize_bool(self, value: bool) -> Result<Self, Error> {
        self.serialize_u8(value.into())
    }

    fn serialize_char(self, value: char) -> Result<Self, Error> {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, text: &str) -> Result<Self, Error> {
        Ok(self.with(text.as_bytes()))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<Self, Error> {
        Ok(self.with(bytes))
    }

    fn serialize_none(self) -> Result<Self, Error> {
        Ok(self.with_mark(Mark::None))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Self, Error> {
        value.serialize(self.with_mark(Mark::Some))
    }

    fn serialize_unit(self) -> Result<Self, Error> {
        Ok(self.with_mark(Mark::Unit))
    }

    fn serialize_unit_struct(self, _: Name) -> Result<Self, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, index: u32, _: Name) -> Result<Self, Error> {
        Ok(self.with_variant(index))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<Self, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        index: u32,
        _: Name,
        value: &T,
    ) -> Result<Self, Error> {
        value.serialize(self.with_variant(index))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Unordered, Error> {
        Ok(Unordered::after(self.with_mark(Mark::Sequence)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Unordered, Error> {
        Ok(Unordered::after(self.with_mark(Mark::Map)))
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        index: u32,
        _: Name,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.with_variant(index))
    }

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        index: u32,
        _: Name,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.with_variant(index))
    }
}

/// Implements the traits for compound values whose parts come in a fixed order.
macro_rules! ordered_parts {
    ($($compound:ident: $method:ident($($name:ident)?);)*) => {$(
        impl $compound for Fingerprint {
            type Ok = Self;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error> {
                $(*self = self.with($name.as_bytes());)?
                *self = value.serialize(*self)?;
                Ok(())
            }

            fn end(self) -> Result<Self, Error> {
                Ok(self)
            }
        }
    )*};
}

ordered_parts! {
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}

/// Hashes a sequence or a map by adding up the hashes of its elements or entries. A sum does not
/// depend on their order.
pub struct Unordered {
    start: Fingerprint,
    /// The hash of the current map entry after its key. The value of the entry continues this hash.
    key: Fingerprint,
    sum: u64,
}

impl Unordered {
    fn after(start: Fingerprint) -> Self {
        Self { start, key: start, sum: 0 }
    }

    fn add(&mut self, part: Fingerprint) {
        self.sum = self.sum.wrapping_add(part.0);
    }
}

impl SerializeSeq for Unordered {
    type Ok = Fingerprint;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Error> {
        self.add(element.serialize(self.start)?);
        Ok(())
    }

    fn end(self) -> Result<Fingerprint, Error> {
        self.start.serialize_u64(self.sum)
    }
}

impl SerializeMap for Unordered {
    type Ok = Fingerprint;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(self.start)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value.serialize(self.key)?);
        Ok(())
    }

    fn end(self) -> Result<Fingerprint, Error> {
        self.start.serialize_u64(self.sum)
    }
}
