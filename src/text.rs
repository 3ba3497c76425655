//! Escapes, shortens and formats text that comes from outside the library, such as the error
//! messages and panics of applications and peers.

use std::any::Any;
use std::error::Error;
use std::fmt::{self, Display, Formatter, Write};
use std::iter;

/// Displays a value on one line, so that text from the network cannot forge a line in a log,
/// control a terminal, or reorder the text around it. Uses escapes such as `\n` and `\u{2028}`.
pub fn escaped(value: impl Display) -> impl Display {
    let escape: Escape = |character, output| character.escape_default().fmt(output);
    fmt::from_fn(move |output| write!(EscapingWriter { output, escape }, "{value}"))
}

/// Works like [`escaped`], but for compact JSON, with escapes such as `\u2028`. The JSON keeps its
/// meaning, because the escaped characters can occur only within its strings. All escaped
/// characters are below U+10000, so four hexadecimal digits suffice.
pub fn escaped_json(value: impl Display) -> impl Display {
    let escape: Escape = |character, output| write!(output, "\\u{:04x}", u32::from(character));
    fmt::from_fn(move |output| write!(EscapingWriter { output, escape }, "{value}"))
}

type Escape = fn(char, &mut Formatter<'_>) -> fmt::Result;

/// A writer that escapes text as it passes through to `output`, so that a large message need not be
/// copied first.
struct EscapingWriter<'a, 'b> {
    output: &'a mut Formatter<'b>,
    escape: Escape,
}

impl Write for EscapingWriter<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut written = 0;
        for (position, character) in text.char_indices() {
            if needs_escape(character) {
                self.output.write_str(&text[written..position])?;
                (self.escape)(character, self.output)?;
                written = position + character.len_utf8();
            }
        }
        self.output.write_str(&text[written..])
    }
}

fn needs_escape(character: char) -> bool {
    let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
    let is_bidi_control = matches!(
        character,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    character.is_control() || is_separator || is_bidi_control
}

/// Shortens a text to at most `max_bytes`, by replacing its middle with `…`. The end is kept
/// because an error that quotes a long input often names its cause only there, as in "expected
/// u32".
pub fn shortened(text: impl Display, max_bytes: usize) -> String {
    let text = text.to_string();
    if text.len() <= max_bytes {
        return text;
    }
    let Some(kept) = max_bytes.checked_sub('…'.len_utf8()) else { return String::new() };
    let start = &text[..text.floor_char_boundary(kept / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - (kept - start.len()))..];
    format!("{start}…{end}")
}

/// Returns the message of an error and all its causes, separated by colons.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let causes = iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Returns "panicked", followed by the panic's message if it has one.
pub(crate) fn describe_panic(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let literal = payload.downcast_ref::<&str>().copied();
    match formatted.or(literal) {
        Some(message) => format!("panicked: {message}"),
        None => "panicked".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_separators_are_escaped() {
        let escaped = escaped("two\nlines\r \x1b[2J \u{2029}\u{2066}").to_string();
        assert_eq!(escaped, r"two\nlines\r \u{1b}[2J \u{2029}\u{2066}");
        assert_eq!(escaped_json("[\"\u{7f}\u{61c}\"]").to_string(), r#"["\u007f\u061c"]"#);
    }

    #[test]
    fn a_long_text_loses_whole_characters_in_its_middle() {
        let text = "äöü€ÄÖÜ";
        assert_eq!(shortened(text, text.len()), text);
        assert_eq!(shortened(text, 12), "äö…ÖÜ");
        for max_bytes in 0..text.len() {
            assert!(shortened(text, max_bytes).len() <= max_bytes);
        }
    }

    #[test]
    fn the_text_of_any_language_stays_as_it_is() {
        let text = "ein schöner Tag, שלום, می\u{200c}خواهم, 日本語, 👩\u{200d}💻";
        assert_eq!(escaped(text).to_string(), text);
        assert_eq!(escaped_json(text).to_string(), text);
    }
}
