//! Reads the file of a configuration, and checks that its text is JSON.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde_json::Value;
use serde_json::value::RawValue;

use super::error::{ConfigError, ConfigLocation};

/// The maximum size of a configuration file. The limit also ends the read of an endless device such
/// as `/dev/zero`.
const MAX_FILE_BYTES: usize = 64 << 20;

/// Common mistakes in JSON. Each entry has the prefixes that identify the mistake, and the advice
/// for the user. The parser's own error would only name the token that it expected.
const MISTAKES: [(&[&str], &str); 4] = [
    (&["//", "/*", "#"], "JSON has no comments; remove this one"),
    (&["NaN", "Infinity"], "JSON has no NaN or Infinity; write a number, a string or `null`"),
    (&["'", "“", "„"], "JSON has only straight double quotes; write `\"`"),
    (&["```"], "a fence of Markdown is not JSON; remove this line"),
];

/// Returns the text of a file.
pub(super) fn read(path: &Path, location: &ConfigLocation) -> Result<String, ConfigError> {
    let unreadable = |source| {
        ConfigError::caused_by(source, format!("cannot read the configuration file {location}"))
    };
    let file = File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > MAX_FILE_BYTES {
        let limit = MAX_FILE_BYTES >> 20;
        let message =
            format!("{location} is larger than {limit} MiB, the limit for a configuration");
        return Err(ConfigError::new(message));
    }
    String::from_utf8(bytes).map_err(|error| {
        let message = format!("{location} is not UTF-8; save the configuration as UTF-8 text");
        ConfigError::caused_by(error.utf8_error(), message)
    })
}

/// Checks that the whole text is one valid JSON value, and returns that value in raw form.
pub(super) fn parse<'a>(
    text: &'a str,
    location: &ConfigLocation,
) -> Result<&'a RawValue, ConfigError> {
    let text = text.trim_prefix('\u{feff}');
    if text.trim().is_empty() {
        let message =
            format!("{location} is empty; it must be a JSON object with the field `object`");
        return Err(ConfigError::new(message));
    }
    // Parsing into a `RawValue` misses errors that only full decoding finds, such as half of a
    // surrogate pair. The whole text is therefore decoded first. After that, the only possible
    // error in a field is a wrong type.
    serde_json::from_str::<Value>(text)
        .and_then(|_| serde_json::from_str(text))
        .map_err(|error| explain(error, text, location))
}

fn explain(error: serde_json::Error, text: &str, location: &ConfigLocation) -> ConfigError {
    let line = error.line();
    let column = error.column();
    match advice_at(text, line, column) {
        Some(advice) if error.is_syntax() => {
            ConfigError::new(format!("{location}, line {line} column {column}: {advice}"))
        }
        _ => ConfigError::caused_by(error, format!("{location} is not JSON")),
    }
}

/// Returns the advice for the text at which the parser has failed, if it is one of the `MISTAKES`.
/// Lines and columns count from 1, and columns count bytes.
fn advice_at(text: &str, line: usize, column: usize) -> Option<&'static str> {
    let line = text.lines().nth(line.checked_sub(1)?)?;
    let (before, rest) = line.split_at_checked(column.checked_sub(1)?)?;
    if before.ends_with('\\') {
        return None; // the parser has failed at an escape within a string
    }
    let is_here = |start: &&str| rest.starts_with(start);
    let (_, advice) = MISTAKES.iter().find(|(starts, _)| starts.iter().any(is_here))?;
    Some(advice)
}
