//! Escapes the characters that would split a line of output, control the terminal, or reorder the
//! text around them. The wrappers escape while they write, so they do not copy a large message.

use std::fmt::{self, Display, Formatter, Write};

/// Displays a value with escapes such as `\n` and `\u{2028}`.
pub struct Escaped<'a>(pub &'a dyn Display);

/// Displays a message like [`Escaped`]. Bytes that are not UTF-8 become escapes such as `\xff`.
pub struct EscapedBytes<'a>(pub &'a [u8]);

/// Displays compact JSON with escapes such as `\u2028`. Its meaning stays the same, because these
/// characters can occur only within its strings.
pub struct EscapedJson<'a>(pub &'a dyn Display);

impl Display for Escaped<'_> {
    fn fmt(&self, output: &mut Formatter<'_>) -> fmt::Result {
        write!(Escaper { output, escape: escape_for_text }, "{}", self.0)
    }
}

impl Display for EscapedBytes<'_> {
    fn fmt(&self, output: &mut Formatter<'_>) -> fmt::Result {
        let mut escaper = Escaper { output, escape: escape_for_text };
        for chunk in self.0.utf8_chunks() {
            escaper.write_str(chunk.valid())?;
            chunk.invalid().escape_ascii().fmt(escaper.output)?;
        }
        Ok(())
    }
}

impl Display for EscapedJson<'_> {
    fn fmt(&self, output: &mut Formatter<'_>) -> fmt::Result {
        write!(Escaper { output, escape: escape_for_json }, "{}", self.0)
    }
}

struct Escaper<'a, 'b> {
    output: &'a mut Formatter<'b>,
    escape: fn(char, &mut Formatter<'_>) -> fmt::Result,
}

impl Write for Escaper<'_, '_> {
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

fn escape_for_text(character: char, output: &mut Formatter<'_>) -> fmt::Result {
    character.escape_default().fmt(output)
}

/// Four digits suffice for each character that [needs an escape](needs_escape).
fn escape_for_json(character: char, output: &mut Formatter<'_>) -> fmt::Result {
    write!(output, "\\u{:04x}", u32::from(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        let escaped = EscapedBytes(b"two\nlines\r \x1b[2J \xff").to_string();
        assert_eq!(escaped, r"two\nlines\r \u{1b}[2J \xff");
        assert_eq!(Escaped(&"a\u{2029}b\u{2066}").to_string(), r"a\u{2029}b\u{2066}");
        assert_eq!(EscapedJson(&"[\"\u{7f}\u{61c}\"]").to_string(), r#"["\u007f\u061c"]"#);
    }

    #[test]
    fn the_text_of_any_language_stays_as_it_is() {
        let text = "ein schöner Tag, שלום, می\u{200c}خواهم, 日本語, 👩\u{200d}💻";
        assert_eq!(EscapedBytes(text.as_bytes()).to_string(), text);
        assert_eq!(EscapedJson(&text).to_string(), text);
    }
}
