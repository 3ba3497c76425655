//! `log`: prints the commands of a backup or a data directory.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::str;

use anyhow::{Context, Result};
use raft_replica::backup::{self, CommandOutcome, LoggedCommand};
use serde_json::json;
use serde_json::ser::{CompactFormatter, Formatter};

use crate::args::{Args, Location};
use crate::output::{escape, warn};
use crate::source;

/// The maximum nesting depth of a command that is converted to JSON. The library accepts no deeper
/// commands, but a forged backup could contain one, which must not overflow the stack.
const MAX_DEPTH: usize = 128;

/// Selects the commands to print.
#[derive(Clone, Copy)]
pub struct Filter {
    pub from: Option<u64>,
    pub only_applied: bool,
}

impl Filter {
    fn admits(self, command: &LoggedCommand) -> bool {
        let is_in_range = self.from.is_none_or(|from| command.index >= from);
        is_in_range && (command.outcome == CommandOutcome::Applied || !self.only_applied)
    }
}

pub fn print(args: &Args, source: Option<&Location>, filter: Filter) -> Result<()> {
    let result = source::read(args, source, |backup| print_backup(backup, filter));
    match result {
        // A reader such as `head` closed the pipe.
        Err(error) if error.downcast_ref().is_some_and(is_broken_pipe) => Ok(()),
        result => result,
    }
}

fn is_broken_pipe(error: &io::Error) -> bool {
    error.kind() == ErrorKind::BrokenPipe
}

fn print_backup(backup: impl Read, filter: Filter) -> Result<()> {
    let commands = backup::commands(backup)?;
    let first = commands.first_index();
    if first > 1 && filter.from.is_none_or(|from| from < first) {
        warn(format_args!("a snapshot has replaced the commands before index {first}"));
    }
    let mut stdout = BufWriter::new(io::stdout().lock());
    for command in commands {
        let command = command?;
        if filter.admits(&command) {
            writeln!(stdout, "{}", line(&command)).context("cannot write to stdout")?;
        }
    }
    stdout.flush().context("cannot write to stdout")
}

fn line(logged: &LoggedCommand) -> String {
    let index = logged.index;
    // Formatting cannot panic here, because the library refuses a backup with times that RFC 3339
    // cannot represent.
    let time = humantime::format_rfc3339_micros(logged.time);
    let request_id = json!(logged.request_id);
    let outcome = match logged.outcome {
        CommandOutcome::Applied => "applied",
        CommandOutcome::Retry => "retry",
        CommandOutcome::Refused => "refused",
    };
    let content = content(&logged.command);
    format!(
        r#"{{"index":"{index}","time":"{time}","request_id":{request_id},"outcome":"{outcome}",{content}}}"#
    )
}

/// Formats a command as the last field of an output line. The field is `command` if the command can
/// be converted to JSON, and otherwise `messagepack`, with the raw bytes in hexadecimal.
fn content(messagepack: &[u8]) -> String {
    if let Some(json) = to_json(messagepack) {
        return format!(r#""command":{}"#, escape(&json));
    }
    let nibbles = messagepack.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    let digits: String = nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)).collect();
    format!(r#""messagepack":"{digits}""#)
}

/// Converts a command from MessagePack to JSON. Returns `None` if the bytes are malformed, or if
/// JSON cannot express them. The conversion is streamed, because a tree of parsed values could be
/// dozens of times larger than the command.
fn to_json(messagepack: &[u8]) -> Option<String> {
    let mut from = rmp_serde::Deserializer::from_read_ref(messagepack);
    from.set_max_depth(MAX_DEPTH);
    let mut to = serde_json::Serializer::with_formatter(Vec::new(), BytesAsText);
    serde_transcode::transcode(&mut from, &mut to).ok()?;
    String::from_utf8(to.into_inner()).ok()
}

/// A JSON formatter that writes a byte array as a string if the bytes are text, as the keys and
/// values of a store usually are.
///
/// To count as text, the bytes must be valid UTF-8 and contain no control characters other than
/// whitespace. The second condition excludes values such as the 16 bytes of a `u128`, which are
/// often valid UTF-8 but full of zeros.
struct BytesAsText;

impl Formatter for BytesAsText {
    fn write_byte_array<W: ?Sized + Write>(&mut self, to: &mut W, bytes: &[u8]) -> io::Result<()> {
        let is_binary =
            |character: char| character.is_control() && !character.is_ascii_whitespace();
        match str::from_utf8(bytes) {
            Ok(text) if !text.contains(is_binary) => Ok(serde_json::to_writer(to, text)?),
            _ => CompactFormatter.write_byte_array(to, bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_replica::Bytes;
    use serde::Serialize;

    use super::*;

    fn content_of(command: &impl Serialize) -> String {
        content(&rmp_serde::to_vec_named(command).unwrap())
    }

    #[test]
    fn text_cannot_control_the_terminal_and_keeps_its_meaning() {
        let text = "é\u{1b}[2J\u{7f}\u{9b}2J\u{202e}\u{2066}\u{2028}\n\u{e0041}";
        let escaped = r#""é\u001b[2J\u007f\u009b2J\u202e\u2066\u2028\n\udb40\udc41""#;
        assert_eq!(serde_json::from_str::<String>(escaped).unwrap(), text);
        assert_eq!(content_of(&text), format!(r#""command":{escaped}"#));
        assert_eq!(content_of(&Bytes::from("é\u{202e}\n")), r#""command":"é\u202e\n""#);
        let map = BTreeMap::from([(text, text)]);
        assert_eq!(content_of(&map), format!(r#""command":{{{escaped}:{escaped}}}"#));
    }

    #[test]
    fn numbers_and_binary_data_are_exact() {
        let command = (BTreeMap::from([(7, u64::MAX)]), Bytes::from_static(b"\xff\x00"));
        assert_eq!(content_of(&command), r#""command":[{"7":18446744073709551615},[255,0]]"#);
        assert_eq!(content_of(&(1_u128 << 64)), r#""command":[0,0,0,0,0,0,0,1,0,0,0,0,0,0,0,0]"#);
    }

    #[test]
    fn a_command_that_json_cannot_express_is_printed_as_hexadecimal_digits() {
        assert_eq!(content_of(&BTreeMap::from([((1, 2), 3)])), r#""messagepack":"8192010203""#);
        let claims_four_billion_elements = b"\xdd\xff\xff\xff\xff";
        assert_eq!(content(claims_four_billion_elements), r#""messagepack":"ddffffffff""#);
        let nested_arrays = vec![0x91; 100_000];
        assert!(content(&nested_arrays).starts_with(r#""messagepack":"9191"#));
    }
}
