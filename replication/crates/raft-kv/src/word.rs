//! Interprets one word of a request, or a stored value.

use crate::reply::Error;

/// No name of a command or an option is this long.
const MAX_KEYWORD_BYTES: usize = 64;

/// An error quotes at most this much of a request.
pub const MAX_QUOTE_BYTES: usize = 128;

/// Returns the start of a word, for the text of an error.
pub fn quote(word: &[u8]) -> String {
    let length = word.len().min(MAX_QUOTE_BYTES);
    String::from_utf8_lossy(&word[..length]).into_owned()
}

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

/// Parses a decimal number, or an infinity. The result is correctly rounded, so it is the same on
/// all platforms.
pub fn float(word: &[u8]) -> Result<f64, Error> {
    /// Any `f64` is shorter, even without an exponent.
    const MAX_BYTES: usize = 512;
    if word.len() > MAX_BYTES {
        return Err(Error::NotFloat);
    }
    match String::from_utf8_lossy(word).parse::<f64>() {
        Ok(number) if !number.is_nan() => Ok(number),
        _ => Err(Error::NotFloat),
    }
}
