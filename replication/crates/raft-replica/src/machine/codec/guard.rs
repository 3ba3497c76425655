//! Wraps the serializer to make up for three properties of `rmp-serde`: it does not limit the
//! nesting depth when it writes, it encodes `Some(x)` exactly like `x`, and it encodes even a small
//! `u128` as bytes instead of as an integer.

use std::cell::Cell;

use serde::ser::{
    Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};
use serde::{Serialize, Serializer};

use super::strict::PRIVATE_KEY_PREFIX;

/// How deeply a state may nest. Each struct, enum, tuple, collection and `Some` is a level.
pub(super) const MAX_STATE_DEPTH: usize = 1_024;

/// The location of a value in the state that would change when it is encoded and decoded. For
/// example, `Some(None)` would come back as `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangedValue {
    /// The name of the innermost struct field that contains the value. If no named field contains
    /// it, this is the name of the state's type.
    pub within: &'static str,
}

/// The problems that `serialize` found in a value: parts that may decode as something different
/// from what was encoded.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub changed: Cell<Option<ChangedValue>>,
    /// A map has a key that begins with [`PRIVATE_KEY_PREFIX`].
    pub has_private_key: Cell<bool>,
}

/// Serializes a value, and reports the parts of it that may decode as something else.
pub(super) fn serialize<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<Findings, S::Error> {
    let findings = Findings::default();
    let within = std::any::type_name::<T>();
    let root = Place { depth: 0, within, is_in_some: false, is_key: false, findings: &findings };
    root.guard(value).serialize(serializer)?;
    Ok(findings)
}

/// The position of a nested value within the top-level value that is being encoded.
#[derive(Clone, Copy)]
struct Place<'a> {
    depth: usize,
    within: &'static str,
    /// Whether the value is directly inside a `Some`. MessagePack encodes `Some(x)` like `x`, so if
    /// this value is encoded as nil, the `Some` decodes as `None`.
    is_in_some: bool,
    /// The value is the key of a map, or a part of one.
    is_key: bool,
    findings: &'a Findings,
}

impl<'a> Place<'a> {
    fn guard<T>(self, inner: T) -> Guard<'a, T> {
        Guard { inner, place: self }
    }

    /// Returns the place of the values nested directly in this one. Fails if they would exceed the
    /// depth limit.
    fn descend<E: Error>(self) -> Result<Self, E> {
        if self.depth == MAX_STATE_DEPTH {
            let within = self.within;
            return Err(E::custom(format_args!(
                "it nests deeper than {MAX_STATE_DEPTH} levels in `{within}`"
            )));
        }
        Ok(Self { depth: self.depth + 1, is_in_some: false, ..self })
    }

    /// Handles a value that is encoded as nil, such as `None` or `()`. If the value is directly
    /// inside a `Some`, that `Some` would decode as `None`, so this method records a
    /// `ChangedValue`.
    fn handle_nil(self) {
        if self.is_in_some {
            self.findings.changed.set(Some(ChangedValue { within: self.within }));
        }
    }
}

/// Pairs a value or a serializer with its `Place`, which holds its nesting depth and location.
/// During serialization, a `Guard` wraps each nested value in another `Guard`, so the place is
/// known at every level.
struct Guard<'a, T> {
    inner: T,
    place: Place<'a>,
}

impl<T: Serialize + ?Sized> Serialize for Guard<'_, &T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(self.place.guard(serializer))
    }
}

/// Generates the `Serializer` methods for values without nested values. Each method just calls the
/// inner serializer.
macro_rules! forward {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($name),*)
        }
    )*};
}

/// Generates the `Serializer` methods that begin a compound value, such as a struct or a map. Each
/// method adds one level of depth, and calls the inner serializer.
macro_rules! begin {
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = Guard<'a, S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            let place = self.place.descend()?;
            let compound = self.inner.$method($($name),*)?;
            Ok(place.guard(compound))
        }
    )*};
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Guard<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    forward! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_f32(value: f32);
        serialize_f64(value: f64);
        serialize_char(value: char);
        serialize_bytes(value: &[u8]);
        serialize_unit_struct(name: Name);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    begin! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }

    fn serialize_str(self, text: &str) -> Result<S::Ok, S::Error> {
        if self.place.is_key && text.starts_with(PRIVATE_KEY_PREFIX) {
            self.place.findings.has_private_key.set(true);
        }
        self.inner.serialize_str(text)
    }

    fn serialize_i128(self, value: i128) -> Result<S::Ok, S::Error> {
        match (u128::try_from(value), i64::try_from(value)) {
            (Ok(positive), _) => self.serialize_u128(positive),
            (_, Ok(narrow)) => self.inner.serialize_i64(narrow),
            _ => self.inner.serialize_i128(value),
        }
    }

    fn serialize_u128(self, value: u128) -> Result<S::Ok, S::Error> {
        match u64::try_from(value) {
            Ok(narrow) => self.inner.serialize_u64(narrow),
            Err(_) => self.inner.serialize_u128(value),
        }
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.place.handle_nil();
        self.inner.serialize_none()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.place.handle_nil();
        self.inner.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let place = Place { is_in_some: true, ..self.place.descend()? };
        self.inner.serialize_some(&place.guard(value))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        // A newtype is encoded exactly like its content, so a `Some` around the newtype is also
        // directly around that content. Keep `is_in_some`, which `descend` would clear.
        let place = Place { is_in_some: self.place.is_in_some, ..self.place.descend()? };
        self.inner.serialize_newtype_struct(name, &place.guard(value))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let place = self.place.descend()?;
        self.inner.serialize_newtype_variant(name, index, variant, &place.guard(value))
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Implements the traits for compound values with unnamed parts.
macro_rules! unnamed_parts {
    ($($compound:ident: $method:ident;)*) => {$(
        impl<C: $compound> $compound for Guard<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
                self.inner.$method(&self.place.guard(value))
            }

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

unnamed_parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
}

impl<C: SerializeMap> SerializeMap for Guard<'_, C> {
    type Ok = C::Ok;
    type Error = C::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), C::Error> {
        let place = Place { is_key: true, ..self.place };
        self.inner.serialize_key(&place.guard(key))
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
        self.inner.serialize_value(&self.place.guard(value))
    }

    fn end(self) -> Result<C::Ok, C::Error> {
        self.inner.end()
    }
}

/// Implements the traits for compound values with named fields.
macro_rules! named_fields {
    ($($compound:ident),*) => {$(
        impl<C: $compound> $compound for Guard<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), C::Error> {
                let place = Place { within: name, ..self.place };
                self.inner.serialize_field(name, &place.guard(value))
            }

            fn skip_field(&mut self, name: Name) -> Result<(), C::Error> {
                self.inner.skip_field(name)
            }

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

named_fields!(SerializeStruct, SerializeStructVariant);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::thread;

    use serde::Deserialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::machine::codec::{read_state, write_state};

    #[derive(Serialize, Deserialize)]
    enum Tree {
        Leaf,
        Newtype(Box<Tree>),
        Tuple(Box<Tree>, u8),
        Struct { child: Box<Tree> },
    }

    /// Its decoder buffers the content, and so counts two levels for a variant with fields.
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Buffered {
        Tree(Tree),
    }

    /// Adds no level of nesting in MessagePack.
    #[derive(Serialize, Deserialize)]
    struct Chain(Option<Box<Chain>>);

    #[derive(Default, Serialize, Deserialize)]
    struct Folder(BTreeMap<u8, Vec<(Folder,)>>);

    /// Checks that the deepest value that can be written can be read.
    fn assert_limit<T: Serialize + DeserializeOwned>(limit: usize, nest: impl Fn(usize) -> T) {
        let mut file = Vec::new();
        write_state(&nest(limit), &mut file).unwrap();
        read_state::<T>(&mut &file[..]).unwrap();
        let error = write_state(&nest(limit + 1), &mut file).unwrap_err();
        assert!(error.to_string().contains("deeper than 1024 levels"), "{error}");
    }

    fn assert_limits() {
        let variants: [fn(Box<Tree>) -> Tree; 3] =
            [Tree::Newtype, |child| Tree::Tuple(child, 0), |child| Tree::Struct { child }];
        for variant in variants {
            let tree = |levels| (0..levels).fold(Tree::Leaf, |child, _| variant(child.into()));
            assert_limit(MAX_STATE_DEPTH, tree);
            assert_limit(MAX_STATE_DEPTH, |levels| Buffered::Tree(tree(levels)));
        }
        let link = |next: Chain, _| Chain(Some(next.into()));
        assert_limit(MAX_STATE_DEPTH / 2 - 1, |links| (0..links).fold(Chain(None), link));
        let parent = |child, _| Folder([(0, vec![(child,)])].into());
        assert_limit(MAX_STATE_DEPTH / 4 - 1, |levels| (0..levels).fold(Folder::default(), parent));
    }

    #[test]
    fn each_kind_of_nesting_has_a_limit_within_which_it_can_be_read() {
        let thread = thread::Builder::new().stack_size(64 << 20).spawn(assert_limits);
        thread.unwrap().join().unwrap();
    }

    #[derive(Serialize)]
    struct Newtype<T>(T);

    #[derive(Serialize)]
    struct Named<T> {
        field: T,
    }

    fn find_changed(field: impl Serialize) -> Option<ChangedValue> {
        write_state(&Named { field }, &mut Vec::new()).unwrap()
    }

    #[test]
    fn only_a_nil_right_inside_a_some_is_changed() {
        let changed = Some(ChangedValue { within: "field" });
        assert_eq!(find_changed([Some(None::<u8>)]), changed);
        assert_eq!(find_changed(Some(Newtype(()))), changed);
        assert_eq!(find_changed(Some(Some(0))), None);
        assert_eq!(find_changed(Some([None::<u8>])), None);
        assert_eq!(find_changed(Some(Ok::<(), ()>(()))), None);
        assert_eq!(find_changed(Newtype(None::<u8>)), None);
    }
}
