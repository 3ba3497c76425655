//! Shortens and escapes a client's data, so that it can be quoted safely in an error message.

use std::fmt::{self, Display};

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::codec;

const MAX_CHARS: usize = 400;

/// The limits for a single string, sequence and map in an excerpt. Each part of a command is
/// shortened separately, so that one long value does not use up `MAX_CHARS` and hide the fields
/// after it.
const MAX_STRING_CHARS: usize = 40;
const MAX_ELEMENTS: usize = 8;
const MAX_FIELDS: usize = 32;

/// A short line that is safe to print: it contains no line breaks and no terminal escapes.
#[derive(Debug)]
pub(crate) struct TextExcerpt(String);

impl TextExcerpt {
    /// Shows an encoded command in a notation like JSON.
    pub(crate) fn of_command(command: &[u8]) -> Self {
        codec::decode_response(command)
            .unwrap_or_else(|error| Self::of_text(format_args!("malformed ({error})")))
    }

    pub(crate) fn of_text(text: impl Display) -> Self {
        let mut line = String::new();
        for character in shorten(&text.to_string(), MAX_CHARS).chars() {
            match character {
                '"' | '\'' | '\\' => line.push(character),
                _ => line.extend(character.escape_debug()),
            }
        }
        Self(line)
    }
}

impl Display for TextExcerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn shorten(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl<'de> Deserialize<'de> for TextExcerpt {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Printer).map(Self::of_text)
    }
}

/// Turns any MessagePack value into text.
struct Printer;

impl<'de> Visitor<'de> for Printer {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<String, E> {
        Ok("null".to_owned())
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_i64<E>(self, value: i64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, value: u64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_f64<E>(self, value: f64) -> Result<String, E> {
        Ok(format!("{value:?}"))
    }

    fn visit_str<E>(self, value: &str) -> Result<String, E> {
        Ok(format!("{:?}", shorten(value, MAX_STRING_CHARS)))
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<String, E> {
        match value.split_at_checked(MAX_STRING_CHARS) {
            Some((start, [_, ..])) => Ok(format!("b\"{}…\"", start.escape_ascii())),
            _ => Ok(format!("b\"{}\"", value.escape_ascii())),
        }
    }

    /// `rmp-serde` presents MessagePack's extension types as newtype structs, so this prints their
    /// content.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        from.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<String, A::Error> {
        let mut parts = Vec::new();
        while let Some(TextExcerpt(element)) = elements.next_element()? {
            if parts.len() == MAX_ELEMENTS {
                parts.push("…".to_owned());
                IgnoredAny.visit_seq(elements)?;
                break;
            }
            parts.push(element);
        }
        Ok(format!("[{}]", parts.join(", ")))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<String, A::Error> {
        let mut parts = Vec::new();
        while let Some((TextExcerpt(key), TextExcerpt(value))) = entries.next_entry()? {
            if parts.len() == MAX_FIELDS {
                parts.push("…".to_owned());
                IgnoredAny.visit_map(entries)?;
                break;
            }
            parts.push(format!("{key}: {value}"));
        }
        Ok(format!("{{{}}}", parts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use serde::Serialize;
    use serde_json::json;

    use super::*;

    fn show(command: &impl Serialize) -> String {
        TextExcerpt::of_command(&rmp_serde::to_vec_named(command).unwrap()).to_string()
    }

    #[test]
    fn long_parts_do_not_hide_the_fields_after_them() {
        let command = json!({"body": "€".repeat(9_000), "ids": vec![7; 9_000], "wait": u64::MAX});
        let body = "€".repeat(MAX_STRING_CHARS);
        let ids = "[7, 7, 7, 7, 7, 7, 7, 7, …]";
        let expected = format!(r#"{{"body": "{body}…", "ids": {ids}, "wait": {}}}"#, u64::MAX);
        assert_eq!(show(&command), expected);
    }

    #[test]
    fn the_whole_command_has_a_limit() {
        let command: BTreeMap<u32, [f64; 8]> = (0..9_000).map(|key| (key, [0.5; 8])).collect();
        assert_eq!(show(&command).chars().count(), MAX_CHARS + 1);
    }

    #[test]
    fn terminal_escapes_and_line_breaks_are_escaped() {
        let hostile = "\x1b[2J\n\u{9b}\u{202e}";
        let escaped = r"\u{1b}[2J\n\u{9b}\u{202e}";
        assert_eq!(show(&hostile), format!("\"{escaped}\""));
        assert_eq!(TextExcerpt::of_text(hostile).to_string(), escaped);
        assert_eq!(show(&Bytes::from("\x1b[2J")), r#"b"\x1b[2J""#);
    }
}
