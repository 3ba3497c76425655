//! Splits the input into the lines to send.

use std::io::{self, BufRead};

/// The size of the largest message that a server accepts by default.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// How much of a line is read at most. The extra bytes leave space for a prefix such as `2> @3 `,
/// and for the line end.
const MAX_LINE_BYTES: usize = MAX_MESSAGE_BYTES + 64;

/// The byte order marks of UTF-16, which Windows PowerShell writes by default.
const UTF_16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Passes each complete line to `send`, without its `\n` or `\r\n`. Returns the bytes after the
/// last line end.
///
/// A byte order mark would hide the address in `@2 text`, and turn that line into a broadcast. It
/// is skipped before each line, because the input may consist of several files.
pub fn read(mut input: impl BufRead, mut send: impl FnMut(Vec<u8>)) -> io::Result<Vec<u8>> {
    let mut buffer = Vec::new();
    read_line(&mut input, &mut buffer)?;
    check_format(&buffer)?;
    loop {
        match buffer.trim_prefix("\u{feff}".as_bytes()) {
            [text @ .., b'\r', b'\n'] | [text @ .., b'\n'] => send(text.to_vec()),
            rest => return Ok(rest.to_vec()),
        }
        read_line(&mut input, &mut buffer)?;
    }
}

/// Refuses input whose lines would be misread, and would therefore reach the wrong servers.
fn check_format(first_line: &[u8]) -> io::Result<()> {
    if UTF_16_MARKS.iter().any(|mark| first_line.starts_with(mark)) {
        return Err(io::Error::other("it is UTF-16; save it as UTF-8"));
    }
    if !first_line.ends_with(b"\n") && first_line.contains(&b'\r') {
        return Err(io::Error::other("its lines end with CR alone; save it with LF or CRLF"));
    }
    Ok(())
}

/// Replaces the content of `buffer` by the next line, including its end.
fn read_line(input: impl BufRead, buffer: &mut Vec<u8>) -> io::Result<()> {
    buffer.clear();
    if input.take(MAX_LINE_BYTES as u64).read_until(b'\n', buffer)? == MAX_LINE_BYTES {
        let limit = MAX_MESSAGE_BYTES >> 20;
        let mistake = format!("a line is longer than {limit} MiB, the limit for a message");
        return Err(io::Error::other(mistake));
    }
    Ok(())
}
