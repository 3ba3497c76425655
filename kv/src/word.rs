//! Interprets one word of a request, or a stored value.

use crate::reply::Error;

/// No name of a command or an option is this long.
const MAX_KEYWORD_BYTES: usize = 64;

/// Returns the name of a command or an option in lower case.
pub fn keyword(word: &[u8]) -> String {
    let length = word.len().min(MAX_KEYWORD_BYTES);
    String::from_utf8_lossy(&word[..length]).to_ascii_lowercase()
}

/// Parses an integer as Redis does: without a plus sign or leading zeros.
pub fn integer(word: &[u8]) -> Result<i64, Error> {
    const MAX_BYTES: usize = "-9223372036854775808".len();
    if word.len() > MAX_BYTES {
        return Err(Error::NotInteger);
    }
    match String::from_utf8_lossy(word).parse::<i64>() {
        Ok(number) if number.to_string().as_bytes() == word => Ok(number),
        _ => Err(Error::NotInteger),
    }
}
