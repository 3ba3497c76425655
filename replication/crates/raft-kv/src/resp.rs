//! RESP, the protocol of Redis.
//!
//! The decoder checks each announced length before the data arrives, and the encoder copies no
//! value.

use std::io::{self, Write};
use std::mem;

use bytes::{Buf, Bytes, BytesMut};

use crate::reply::{Error, Reply};
use crate::word::integer;

/// The limit for the [`size`] of a request, and of a transaction.
pub const MAX_REQUEST_BYTES: usize = 8 << 20;

/// The memory that a word takes in addition to its bytes.
const WORD_OVERHEAD_BYTES: usize = 32;

const CRLF: &[u8] = b"\r\n";

/// Returns about how much memory these words take.
pub fn size(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_OVERHEAD_BYTES).sum()
}

/// The limits for one request.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Precedes the name of a length in an error, as in Redis.
    adjective: &'static str,
    words: usize,
    /// The limit for the [`size`].
    bytes: usize,
    /// The limit for an inline command, and for the line that announces a length.
    line_bytes: usize,
}

impl Limits {
    pub const AUTHENTICATED: Self = Self {
        adjective: "invalid",
        words: MAX_REQUEST_BYTES / WORD_OVERHEAD_BYTES,
        bytes: MAX_REQUEST_BYTES,
        line_bytes: 64 << 10,
    };

    /// Enough for `HELLO` with all options.
    pub const UNAUTHENTICATED: Self =
        Self { adjective: "unauthenticated", words: 10, bytes: 4 << 10, line_bytes: 4 << 10 };

    fn exceeded_by(self, length: &str) -> Error {
        let Self { adjective, words, bytes, .. } = self;
        invalid(format!("{adjective} {length}; a request may have {words} words and {bytes} bytes"))
    }
}

/// Splits the bytes from a client into requests. A request consists of words: a name and its
/// arguments.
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

    /// Returns the next complete request, which may be empty. After an error, the connection must
    /// end.
    pub fn next_request(&mut self, limits: Limits) -> Result<Option<Vec<Bytes>>, Error> {
        if self.input.is_empty() {
            // An idle client must not keep the buffer of its largest request.
            self.input = BytesMut::new();
        }
        if self.missing == 0 {
            let Some(length) = self.line_length(limits)? else { return Ok(None) };
            let line = self.input.split_to(length);
            let line = line.trim_ascii_end();
            let Some(count) = line.strip_prefix(b"*") else { return split_inline(line).map(Some) };
            self.missing = word_count(count, limits)?;
            self.size = 0;
        }
        while self.missing > 0 {
            let Some(word) = self.next_word(limits)? else { return Ok(None) };
            self.size += word.len() + WORD_OVERHEAD_BYTES;
            self.words.push(word);
            self.missing -= 1;
        }
        Ok(Some(mem::take(&mut self.words)))
    }

    /// Returns the length of the first line with its end, or `None` if that line is incomplete.
    fn line_length(&self, limits: Limits) -> Result<Option<usize>, Error> {
        match self.input.iter().take(limits.line_bytes).position(|&byte| byte == b'\n') {
            None if self.input.len() >= limits.line_bytes => Err(invalid("too big inline request")),
            end => Ok(end.map(|end| end + 1)),
        }
    }

    fn next_word(&mut self, limits: Limits) -> Result<Option<Bytes>, Error> {
        match self.input.first() {
            None | Some(b'$') => {}
            Some(other) => {
                return Err(invalid(format!("expected '$', got '{}'", other.escape_ascii())));
            }
        }
        let Some(start) = self.line_length(limits)? else { return Ok(None) };
        let length = word_length(self.input[1..start].trim_ascii_end())?;
        if length.saturating_add(self.size + WORD_OVERHEAD_BYTES) > limits.bytes {
            return Err(limits.exceeded_by("bulk length"));
        }
        let Some(frame) = self.input.get(start..start + length + CRLF.len()) else {
            return Ok(None);
        };
        let word = frame.strip_suffix(CRLF).ok_or_else(|| invalid("invalid bulk length"))?;
        let word = Bytes::copy_from_slice(word);
        self.input.advance(start + length + CRLF.len());
        Ok(Some(word))
    }
}

fn word_count(text: &[u8], limits: Limits) -> Result<usize, Error> {
    let count = integer(text).map_err(|_| invalid("invalid multibulk length"))?;
    // As in Redis, a negative count means an empty request.
    match usize::try_from(count.max(0)) {
        Ok(count) if count <= limits.words => Ok(count),
        _ => Err(limits.exceeded_by("multibulk length")),
    }
}

fn word_length(text: &[u8]) -> Result<usize, Error> {
    match integer(text).map(usize::try_from) {
        Ok(Ok(length)) => Ok(length),
        _ => Err(invalid("invalid bulk length")),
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
    /// Writes a reply in many small pieces, so the output should be buffered.
    pub fn encode(self, reply: &Reply, output: &mut impl Write) -> io::Result<()> {
        match (reply, self) {
            (Reply::Ok, _) => output.write_all(b"+OK\r\n"),
            (Reply::Status(text), _) => write!(output, "+{text}\r\n"),
            (Reply::Error(error), _) => {
                // An error can quote a request, which must not be able to forge a second reply.
                let text = error.to_string().replace(['\r', '\n'], " ");
                write!(output, "-{text}\r\n")
            }
            (Reply::Integer(number), _) => write!(output, ":{number}\r\n"),
            (Reply::String(data), _) => {
                write!(output, "${}\r\n", data.len())?;
                output.write_all(data)?;
                output.write_all(CRLF)
            }
            (Reply::Null, Self::Resp2) => output.write_all(b"$-1\r\n"),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(
        input: &str,
        chunk_bytes: usize,
        limits: Limits,
    ) -> Result<Vec<Vec<Bytes>>, Error> {
        let mut decoder = Decoder::default();
        let mut requests = Vec::new();
        for chunk in input.as_bytes().chunks(chunk_bytes) {
            decoder.extend(chunk);
            while let Some(request) = decoder.next_request(limits)? {
                requests.push(request);
            }
        }
        Ok(requests)
    }

    fn is_rejected(input: &str, limits: Limits) -> bool {
        decode_all(input, input.len(), limits).is_err()
    }

    #[test]
    fn requests_may_arrive_in_any_pieces() {
        let input = "*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n\r\n*-1\r\nSET a \"b c\"\n*1\r\n$0\r\n\r\n";
        let expected = [vec!["GET", "\r\n"], vec![], vec![], vec!["SET", "a", "b c"], vec![""]];
        for chunk_bytes in 1..=input.len() {
            let requests = decode_all(input, chunk_bytes, Limits::AUTHENTICATED).unwrap();
            assert_eq!(requests, expected);
        }
    }

    #[test]
    fn malformed_requests_are_rejected() {
        for input in [
            "*x\r\n",
            "*1\r\n$-1\r\n",
            "*1\r\n$\n",
            "*1\r\n*1\r\n",
            "*1\r\n$1\r\nabc",
            "GET \"a\r\n",
            "POST / HTTP/1.1\r\n",
        ] {
            assert!(is_rejected(input, Limits::AUTHENTICATED), "{input}");
        }
    }

    #[test]
    fn a_request_that_announces_too_much_is_rejected_at_once() {
        let half = MAX_REQUEST_BYTES / 2;
        let two_halves = format!("*2\r\n${half}\r\n{}\r\n${half}\r\n", "x".repeat(half));
        let endless_line = "a".repeat(64 << 10);
        let endless_length = format!("*1\r\n${endless_line}");
        for input in [
            "*3000000000\r\n",
            "*18446744073709551615\r\n",
            "*1\r\n$9223372036854775807\r\n",
            &two_halves,
            &endless_line,
            &endless_length,
        ] {
            assert!(is_rejected(input, Limits::AUTHENTICATED), "{input:.30}");
        }
    }

    #[test]
    fn limits_are_small_before_authentication() {
        for input in ["*11\r\n", "*1\r\n$5000\r\n", &"a".repeat(5_000)] {
            assert!(is_rejected(input, Limits::UNAUTHENTICATED), "{input:.30}");
            assert!(!is_rejected(input, Limits::AUTHENTICATED), "{input:.30}");
        }
    }
}
