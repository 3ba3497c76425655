//! RESP, the protocol of Redis.
//!
//! `redis-protocol` handles the scalars. This module handles the arrays around them, since that crate would decode
//! nested arrays until the stack overflows. It also lacks inline commands and the null array.

use std::io::{self, Write};
use std::{mem, str};

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::{BorrowedFrame, OwnedFrame};

use crate::reply::{Error, Reply};

/// The limit for the [`size`] of a request, and of a transaction.
pub const MAX_REQUEST_BYTES: usize = 8 << 20;

/// The memory that a word takes besides its bytes.
const WORD_OVERHEAD_BYTES: usize = 32;

/// The longest inline command.
const MAX_LINE_BYTES: usize = 64 << 10;

/// Returns about how much memory these words take.
pub fn size(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_OVERHEAD_BYTES).sum()
}

/// Splits the bytes from a client into requests. A request consists of words: a name and its arguments.
#[derive(Default)]
pub struct Decoder {
    input: BytesMut,
    /// The words of an incomplete request, their size, and how many are missing.
    words: Vec<Bytes>,
    size: usize,
    missing: usize,
}

impl Decoder {
    pub fn extend(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next complete request, which may be empty. After an error, the connection must end.
    pub fn next_request(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        if self.missing == 0 {
            let Some(length) = self.line_length()? else { return Ok(None) };
            let line = self.input.split_to(length);
            let line = line.trim_ascii_end();
            let Some(count) = line.strip_prefix(b"*") else { return split_inline(line).map(Some) };
            let count = str::from_utf8(count).ok().and_then(|count| count.parse().ok());
            self.missing = count.ok_or_else(|| invalid("invalid multibulk length"))?;
            self.size = 0;
        }
        while self.missing > 0 {
            let Some(word) = self.next_word()? else { return Ok(None) };
            self.size += word.len() + WORD_OVERHEAD_BYTES;
            check_size(self.size)?;
            self.words.push(word);
            self.missing -= 1;
        }
        Ok(Some(mem::take(&mut self.words)))
    }

    fn line_length(&self) -> Result<Option<usize>, Error> {
        match self.input.iter().take(MAX_LINE_BYTES).position(|&byte| byte == b'\n') {
            None if self.input.len() >= MAX_LINE_BYTES => Err(invalid("too big inline request")),
            end => Ok(end.map(|end| end + 1)),
        }
    }

    fn next_word(&mut self) -> Result<Option<Bytes>, Error> {
        if self.input.first().is_some_and(|&kind| kind != b'$') {
            return Err(invalid("expected '$'"));
        }
        match decode(&self.input) {
            Ok(Some((OwnedFrame::BulkString(word), length))) => {
                self.input.advance(length);
                Ok(Some(word.into()))
            }
            Ok(None) => check_size(self.size + self.input.len()).map(|()| None),
            _ => Err(invalid("invalid bulk length")),
        }
    }
}

fn split_inline(line: &[u8]) -> Result<Vec<Bytes>, Error> {
    // A web page could otherwise make a browser send commands in the body of a request.
    if line.starts_with(b"POST ") || line.starts_with(b"Host:") {
        return Err(invalid("this is not an HTTP server"));
    }
    let words = shlex::bytes::split(line).ok_or_else(|| invalid("unbalanced quotes in request"))?;
    Ok(words.into_iter().map(Bytes::from).collect())
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > MAX_REQUEST_BYTES {
        return Err(invalid(format!("the request exceeds {MAX_REQUEST_BYTES} bytes")));
    }
    Ok(())
}

fn invalid(cause: impl Into<String>) -> Error {
    Error::Protocol(cause.into())
}

/// A version of the protocol.
#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Resp2 = 2,
    Resp3 = 3,
}

impl Protocol {
    pub fn encode(self, reply: &Reply, output: &mut impl Write) -> io::Result<()> {
        match (reply, self) {
            (Reply::Ok, _) => write(&BorrowedFrame::SimpleString(b"OK"), output),
            (Reply::Status(text), _) => {
                write(&BorrowedFrame::SimpleString(text.as_bytes()), output)
            }
            (Reply::Error(error), _) => {
                write(&BorrowedFrame::Error(&error.to_string().replace(['\r', '\n'], " ")), output)
            }
            (Reply::Integer(number), _) => write(&BorrowedFrame::Integer(*number), output),
            (Reply::String(data), _) => write(&BorrowedFrame::BulkString(data), output),
            (Reply::Null, Self::Resp2) => write(&BorrowedFrame::Null, output),
            (Reply::NullArray, Self::Resp2) => output.write_all(b"*-1\r\n"),
            (Reply::Null | Reply::NullArray, Self::Resp3) => output.write_all(b"_\r\n"),
            (Reply::Array(items), _) => {
                write!(output, "*{}\r\n", items.len())?;
                for item in items {
                    self.encode(item, output)?;
                }
                Ok(())
            }
            (Reply::Map(pairs), _) => {
                match self {
                    Self::Resp2 => write!(output, "*{}\r\n", 2 * pairs.len())?,
                    Self::Resp3 => write!(output, "%{}\r\n", pairs.len())?,
                }
                for (key, value) in pairs {
                    self.encode(key, output)?;
                    self.encode(value, output)?;
                }
                Ok(())
            }
        }
    }
}

fn write(frame: &BorrowedFrame, output: &mut impl Write) -> io::Result<()> {
    let mut bytes = vec![0; frame.encode_len(false)];
    let length = encode_borrowed(&mut bytes, frame, false).map_err(io::Error::other)?;
    output.write_all(&bytes[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(input: &str, chunk_bytes: usize) -> Result<Vec<Vec<Bytes>>, Error> {
        let mut decoder = Decoder::default();
        let mut requests = Vec::new();
        for chunk in input.as_bytes().chunks(chunk_bytes) {
            decoder.extend(chunk);
            while let Some(request) = decoder.next_request()? {
                requests.push(request);
            }
        }
        Ok(requests)
    }

    #[test]
    fn requests_may_arrive_in_any_pieces() {
        let input = "*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n\r\nSET a \"b c\"\n*1\r\n$0\r\n\r\n";
        let expected = [vec!["GET", "\r\n"], vec![], vec!["SET", "a", "b c"], vec![""]];
        for chunk_bytes in 1..=input.len() {
            assert_eq!(decode_all(input, chunk_bytes).unwrap(), expected);
        }
    }

    #[test]
    fn malformed_and_endless_requests_are_rejected() {
        for (start, repeated) in [
            ("*x\r\n", ""),
            ("*1\r\n$-1\r\n", ""),
            ("GET \"a\r\n", ""),
            ("POST / HTTP/1.1\r\n", ""),
            ("", "*1\r\n"),
            ("GET ", "a"),
            ("*999999999\r\n", "$0\r\n\r\n"),
            ("*1\r\n$9223372036854775807\r\n", "123456789"),
        ] {
            let input = start.to_owned() + &repeated.repeat(1 << 20);
            assert!(decode_all(&input, 1 << 20).is_err(), "{start}{repeated}");
        }
    }

    #[test]
    fn extreme_integers_are_encoded() {
        for number in [i64::MIN, -1, 0, 999_999_999_999_999_999, i64::MAX] {
            let mut output = Vec::new();
            Protocol::Resp2.encode(&Reply::Integer(number), &mut output).unwrap();
            assert_eq!(output, format!(":{number}\r\n").as_bytes());
        }
    }
}
