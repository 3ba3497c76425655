//! Parses JSON objects field by field.
//!
//! Deriving `Deserialize` would not be enough. Field names are case-insensitive here, repeated
//! fields are errors, and each error names the server.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::error::ConfigError;
use super::place::ConfigPlace;
use crate::id::Pid;

/// Splits a JSON object into its fields, in the order of `known`.
///
/// Fails if the value is not an object, if a field is not `known`, or if a field appears twice.
pub(super) fn fields<'a, const N: usize>(
    json: &'a RawValue,
    known: &'static [&'static str; N],
    place: &'a ConfigPlace,
) -> Result<[Field<'a>; N], ConfigError> {
    let Ok(Entries(entries)) = serde_json::from_str(json.get()) else {
        let place = place.clone();
        let found = describe(json);
        return Err(ConfigError::NotAnObject { place, known, found });
    };
    let mut fields = known.map(|name| Field { name, place, value: None });
    for (name, value) in entries {
        let Some(field) = fields.iter_mut().find(|field| field.name.eq_ignore_ascii_case(&name))
        else {
            let place = place.clone();
            return Err(ConfigError::UnknownField { place, field: name, known });
        };
        if field.value.is_some() {
            return Err(ConfigError::RepeatedField { place: place.clone(), field: field.name });
        }
        field.value = Some(value);
    }
    Ok(fields)
}

/// A field of an object, which may be missing.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    name: &'static str,
    place: &'a ConfigPlace,
    value: Option<&'a RawValue>,
}

impl<'a> Field<'a> {
    /// Parses a field that must be present. `wanted` describes the expected value in errors.
    pub(super) fn required<T: Deserialize<'a>>(
        self,
        wanted: &'static str,
    ) -> Result<T, ConfigError> {
        match self.optional(wanted)? {
            Some(value) => Ok(value),
            None => Err(ConfigError::MissingField {
                place: self.place.clone(),
                field: self.name,
                wanted,
            }),
        }
    }

    /// Parses a field that may be missing.
    pub(super) fn optional<T: Deserialize<'a>>(
        self,
        wanted: &'static str,
    ) -> Result<Option<T>, ConfigError> {
        let Some(value) = self.value else { return Ok(None) };
        serde_json::from_str(value.get()).map(Some).map_err(|_| ConfigError::WrongType {
            place: self.place.clone(),
            field: self.name,
            wanted,
            found: describe(value),
        })
    }
}

/// All fields of an object in their order, not yet parsed.
struct Entries<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Entries<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EntriesVisitor;

        impl<'de> Visitor<'de> for EntriesVisitor {
            type Value = Entries<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = map.next_entry()? {
                    entries.push(entry);
                }
                Ok(Entries(entries))
            }
        }

        deserializer.deserialize_map(EntriesVisitor)
    }
}

/// Returns the pid in the entry of a server, if it is present and valid.
pub(super) fn pid_of(entry: &RawValue) -> Option<Pid> {
    let Entries(entries) = serde_json::from_str(entry.get()).ok()?;
    let (_, pid) = entries.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("mypid"))?;
    serde_json::from_str(pid.get()).ok()
}

/// Describes a value in messages. Numbers and strings are shown as they are.
pub(super) fn describe(json: &RawValue) -> String {
    match json.get() {
        text if text.starts_with('{') => "an object".to_owned(),
        text if text.starts_with('[') => "a list".to_owned(),
        text => text.to_owned(),
    }
}
