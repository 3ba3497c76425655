//! The rules for a file with tokens or passwords. An error gives the number of the offending line,
//! but never its text.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::text;

/// The size of the largest file.
const MAX_FILE_MEBIBYTES: usize = 64;

/// The minimum length of a secret. Servers do not rate-limit failed attempts, so a secret must
/// withstand many guesses.
pub const MIN_CHARS: usize = 16;

/// The length of the longest secret.
pub const MAX_CHARS: usize = 512;

const ADVICE: &str = "create one with `openssl rand -hex 32`";

/// A line that is neither empty nor a comment. This type does not implement `Debug`, so that a
/// secret cannot be logged by accident.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    /// The number of the line in its file, from 1.
    pub number: usize,
    /// The line without the whitespace around it.
    pub text: &'a str,
}

/// Why a file with secrets is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The file contains only comments and empty lines.
    #[error("the file has only comments and empty lines, but needs a secret; {ADVICE}")]
    Missing,
    /// The secret in this line is easy to guess.
    #[error("the secret in line {0} has fewer than {MIN_CHARS} characters; {ADVICE}")]
    TooShort(usize),
    /// The secret in this line is too long.
    #[error("the secret in line {0} has more than {MAX_CHARS} characters; {ADVICE}")]
    TooLong(usize),
    /// The secret in this line contains a character that is not visible ASCII.
    #[error(
        "the secret in line {0} has a space, a control character or a character beyond ASCII; {ADVICE}"
    )]
    InvalidCharacter(usize),
}

/// Returns the text of a file with secrets.
///
/// # Errors
///
/// If the file cannot be read, is too large, or is not UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    let content = text::read_file(path, MAX_FILE_MEBIBYTES)?;
    String::from_utf8(content)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not UTF-8; save it as UTF-8"))
}

/// Returns the lines of a file, except for empty ones and those that begin with `#`.
///
/// # Errors
///
/// If the file contains no other lines.
pub fn lines(file: &str) -> Result<Vec<Line<'_>>, SecretError> {
    let mut lines = Vec::new();
    for (number, text) in (1..).zip(file.lines()) {
        // Strip a byte order mark from every line. Some editors put one at the start of a file, and
        // concatenating files can move it to any line. A comment with this mark before its `#`
        // would be taken for a secret.
        let text = text.trim_start_matches('\u{feff}').trim();
        if !text.is_empty() && !text.starts_with('#') {
            lines.push(Line { number, text });
        }
    }
    if lines.is_empty() {
        return Err(SecretError::Missing);
    }
    Ok(lines)
}

/// Checks that a secret is acceptable. `number` is its line number, for the error message.
///
/// # Errors
///
/// If the length of the secret is out of range, or if it contains a character that is not visible
/// ASCII. An HTTP header cannot carry most such characters, and a line with spaces is probably
/// prose, such as a comment that begins with `//`.
pub fn check(secret: &str, number: usize) -> Result<(), SecretError> {
    if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(SecretError::InvalidCharacter(number));
    }
    if secret.len() < MIN_CHARS {
        return Err(SecretError::TooShort(number));
    }
    if secret.len() > MAX_CHARS {
        return Err(SecretError::TooLong(number));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_byte_order_marks_and_line_endings_are_no_part_of_a_secret() {
        let file = "\u{feff}#production\r\n\r\n first \r\n\t#old\n\u{feff}second";
        let found: Vec<_> =
            lines(file).unwrap().iter().map(|line| (line.number, line.text)).collect();
        assert_eq!(found, [(3, "first"), (5, "second")]);
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 64 MiB");
    }

    #[test]
    fn a_file_needs_a_secret() {
        for file in ["", " \n", "#0123456789abcdef\n"] {
            assert_eq!(lines(file).err(), Some(SecretError::Missing));
        }
    }

    #[test]
    fn a_secret_has_16_to_512_visible_ascii_characters() {
        assert_eq!(check(&"x".repeat(15), 3), Err(SecretError::TooShort(3)));
        assert_eq!(check(&"x".repeat(16), 3), Ok(()));
        assert_eq!(check(&"x".repeat(512), 3), Ok(()));
        assert_eq!(check(&"x".repeat(513), 3), Err(SecretError::TooLong(3)));
        for character in [' ', '\0', '\r', '\u{7f}', 'é', '\u{200b}'] {
            let secret = format!("01234567{character}89abcdef");
            assert_eq!(check(&secret, 3), Err(SecretError::InvalidCharacter(3)), "{character:?}");
        }
    }
}
