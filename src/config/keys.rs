//! Parses the public keys of a server: one, or the old and the new one while it is replaced.

use serde_json::value::RawValue;

use super::error::ConfigError;
use super::fields::{Field, describe};
use super::place::ConfigPlace;
use crate::key::PublicKey;

/// How many keys a server may list: an old one and a new one.
const MAX_KEYS: usize = 2;

/// The expected value of the field, for error messages.
const WANTED: &str =
    "a string, the server's public key, or a list of two, the old key and the new one";

/// Returns the keys in the field, in their order. The result is empty if the field is absent.
pub(super) fn from_field(
    field: Field<'_>,
    place: &ConfigPlace,
) -> Result<Vec<PublicKey>, ConfigError> {
    let entries: Vec<&RawValue> = match field.optional::<String>(WANTED) {
        Ok(None) => return Ok(Vec::new()),
        Ok(Some(text)) => return Ok(vec![parse(&text, None, place)?]),
        Err(_) => field.required(WANTED)?,
    };
    if !(1..=MAX_KEYS).contains(&entries.len()) {
        return Err(ConfigError::WrongNumberOfKeys { place: place.clone(), found: entries.len() });
    }
    let mut keys = Vec::with_capacity(MAX_KEYS);
    for (index, json) in entries.iter().enumerate() {
        let text: String = serde_json::from_str(json.get()).map_err(|_| {
            let place = place.clone();
            let found = describe(json);
            ConfigError::KeyNotAString { place, entry: index + 1, found }
        })?;
        keys.push(parse(&text, entry(index, entries.len()), place)?);
    }
    if matches!(keys[..], [old, new] if old == new) {
        return Err(ConfigError::SameKeyTwice { place: place.clone() });
    }
    Ok(keys)
}

fn parse(text: &str, entry: Option<usize>, place: &ConfigPlace) -> Result<PublicKey, ConfigError> {
    text.parse().map_err(|reason| ConfigError::InvalidKey { place: place.clone(), entry, reason })
}

/// Returns the position of a key for error messages, counted from 1, or `None` if it is the only
/// key.
pub(super) fn entry(index: usize, keys: usize) -> Option<usize> {
    (keys > 1).then_some(index + 1)
}
