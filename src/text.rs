//! Text as editors save it.

use std::ops::{Index, RangeFrom};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns a `str` or a `[u8]` without the byte order mark of UTF-8 at its start, if it has one.
///
/// Some editors begin a file with this invisible character. [`Config`](crate::Config) and
/// [`SecretKey`](crate::SecretKey) skip it by themselves. Call this for the files that your own
/// program reads.
///
/// ```
/// use raft_cluster::skip_byte_order_mark;
///
/// assert_eq!(skip_byte_order_mark("\u{feff}hello"), "hello");
/// assert_eq!(skip_byte_order_mark(b"hello".as_slice()), b"hello");
/// ```
pub fn skip_byte_order_mark<T>(text: &T) -> &T
where
    T: AsRef<[u8]> + Index<RangeFrom<usize>, Output = T> + ?Sized,
{
    if text.as_ref().starts_with(BYTE_ORDER_MARK) { &text[BYTE_ORDER_MARK.len()..] } else { text }
}
