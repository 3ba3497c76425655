//! Text from outside the library: files as editors save them, and the errors and panics of
//! applications and peers.

use std::any::Any;
use std::error::Error;
use std::iter;
use std::ops::{Index, RangeFrom};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns a `str` or a `[u8]` without the byte order mark of UTF-8 at its start, if it has one.
///
/// Some editors begin a file with this invisible character. [`Config`](crate::Config) and
/// [`SecretKey`](crate::SecretKey) skip it by themselves. The programs of this repository
/// call this for their own input.
pub fn skip_byte_order_mark<T>(text: &T) -> &T
where
    T: AsRef<[u8]> + Index<RangeFrom<usize>, Output = T> + ?Sized,
{
    if text.as_ref().starts_with(BYTE_ORDER_MARK) { &text[BYTE_ORDER_MARK.len()..] } else { text }
}

/// Escapes the control characters in a text from the network, so that it cannot forge a line in a
/// log, or control a terminal.
pub(crate) fn escape_control(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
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
