//! Parses JSON objects field by field.
//!
//! Deriving `Deserialize` would not be enough. Field names are case-insensitive here, repeated
//! fields are errors, and each error names the server.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::error::{ConfigError, ConfigLocation};
use crate::id::Pid;

/// Splits a JSON object into its fields, in the order of `known`.
///
/// Fails if the value is not an object, if a field is not `known`, or if a field appears twice.
pub(super) fn fields<'a, const N: usize>(
    json: &'a RawValue,
    known: &'static [&'static str; N],
    location: &'a ConfigLocation,
) -> Result<[JsonField<'a>; N], ConfigError> {
    let names = || format!("`{}`", known.join("`, `"));
    let Some(entries) = entries(json) else {
        let found = describe(json);
        return Err(location.error(format!("must be an object with {}, not {found}", names())));
    };
    let mut fields = known.map(|name| JsonField { name, location, value: None });
    for (name, value) in entries {
        let Some(field) = fields.iter_mut().find(|field| field.name.eq_ignore_ascii_case(&name))
        else {
            let mut mistake = format!("unknown field {name:?}; known here: {}", names());
            if known.contains(&"info") {
                mistake.push_str(". If your application reads this field, move it into `info`");
            }
            return Err(location.error(mistake));
        };
        if field.value.is_some() {
            return Err(field.error("appears twice; remove one of them"));
        }
        field.value = Some(value);
    }
    Ok(fields)
}

/// A field of an object, which may be missing.
#[derive(Clone, Copy)]
pub(super) struct JsonField<'a> {
    name: &'static str,
    location: &'a ConfigLocation,
    value: Option<&'a RawValue>,
}

impl<'a> JsonField<'a> {
    /// Parses a field that must be present. `wanted` describes the expected value in errors.
    pub(super) fn required<T: Deserialize<'a>>(
        self,
        wanted: &'static str,
    ) -> Result<T, ConfigError> {
        let value = self.parse(wanted)?;
        value.ok_or_else(|| self.error(format!("is missing; it must be {wanted}")))
    }

    /// Parses a field that may be missing, or `null`, which serializers write for an unset value.
    pub(super) fn optional<T: Deserialize<'a>>(
        self,
        wanted: &'static str,
    ) -> Result<Option<T>, ConfigError> {
        self.parse(wanted).map(Option::flatten)
    }

    /// Parses the field as a `T`, even if it is `null`. Returns `None` only if it is missing.
    pub(super) fn parse<T: Deserialize<'a>>(
        self,
        wanted: &'static str,
    ) -> Result<Option<T>, ConfigError> {
        let Some(value) = self.value else { return Ok(None) };
        let wrong_type = |_| self.error(format!("must be {wanted}, not {}", describe(value)));
        serde_json::from_str(value.get()).map(Some).map_err(wrong_type)
    }

    /// Returns an error whose message names this field, followed by `mistake`, as in "is missing".
    pub(super) fn error(self, mistake: impl fmt::Display) -> ConfigError {
        self.location.error(format!("field `{}` {mistake}", self.name))
    }
}

/// Returns the names and unparsed values of a JSON object's fields, in the order of the text.
/// Returns `None` if `json` is not an object.
fn entries(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    serde_json::Deserializer::from_str(json.get()).deserialize_map(EntriesVisitor).ok()
}

struct EntriesVisitor;

impl<'de> Visitor<'de> for EntriesVisitor {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// Returns the pid in the entry of a server, if it is present and valid.
pub(super) fn pid_of(entry: &RawValue) -> Option<Pid> {
    let entries = entries(entry)?;
    let (_, pid) = entries.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("mypid"))?;
    serde_json::from_str(pid.get()).ok()
}

/// Describes a JSON value for an error message. Numbers and strings are shown as they are.
pub(super) fn describe(json: &RawValue) -> String {
    match json.get() {
        text if text.starts_with('{') => "an object".to_owned(),
        text if text.starts_with('[') => "a list".to_owned(),
        text => text.to_owned(),
    }
}
