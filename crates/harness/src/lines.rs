//! The output of a child process, line by line.

use std::io::{BufRead, BufReader, Read};
use std::time::Instant;
use std::{mem, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, SendError, Sender, unbounded};

use crate::wait::BOUND;

/// The beginning of each line that the library writes to stderr.
const LOG_PREFIX: &str = "raft-cluster: ";

/// The unread lines of an output. A thread collects them, so the process never blocks.
///
/// `eprintln!` writes a line in pieces, and the library's log bypasses the lock of stderr, so it
/// can land between two of them. A test then gets the log's line first, and the other line whole.
pub struct Lines(Receiver<String>);

impl Lines {
    pub(crate) fn collect(pipe: Option<impl Read + Send + 'static>) -> Self {
        let (sender, lines) = unbounded();
        if let Some(pipe) = pipe {
            // This ends with an error if the test has dropped the lines, which is harmless.
            thread::spawn(move || send_whole_lines(pipe, &sender));
        }
        Self(lines)
    }

    /// Takes the lines up to and including the first one that contains this text.
    #[track_caller]
    pub fn until(&self, text: &str) -> Vec<String> {
        self.until_all(&[text])
    }

    /// Takes lines until each of these texts appears, in any order.
    #[track_caller]
    pub fn until_all(&self, texts: &[impl AsRef<str>]) -> Vec<String> {
        let mut lines = Vec::<String>::new();
        let deadline = Instant::now() + BOUND;
        let mut awaited: Vec<&str> = texts.iter().map(AsRef::as_ref).collect();
        while !awaited.is_empty() {
            let line = match self.0.recv_deadline(deadline) {
                Ok(line) => line,
                Err(error) => panic!("expected {awaited:?}, but got {lines:#?}: {error}"),
            };
            awaited.retain(|text| !line.contains(text));
            lines.push(line);
        }
        lines
    }

    /// Skips to the first line that contains this text, and returns the rest of that line.
    #[track_caller]
    pub fn after(&self, text: &str) -> String {
        let line = self.until(text).pop().unwrap();
        let (_, rest) = line.split_once(text).unwrap();
        rest.to_owned()
    }

    /// Takes the lines received so far, without waiting.
    pub fn unread(&self) -> Vec<String> {
        self.0.try_iter().collect()
    }

    /// Takes the lines up to the end of the output.
    #[track_caller]
    pub(crate) fn rest(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let deadline = Instant::now() + BOUND;
        loop {
            match self.0.recv_deadline(deadline) {
                Ok(line) => lines.push(line),
                Err(RecvTimeoutError::Disconnected) => return lines,
                Err(RecvTimeoutError::Timeout) => panic!("the output does not end: {lines:#?}"),
            }
        }
    }
}

/// Sends the lines of a pipe until it ends or breaks, and rejoins those that the log has split.
fn send_whole_lines(pipe: impl Read, lines: &Sender<String>) -> Result<(), SendError<String>> {
    let mut unfinished = String::new();
    for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
        let mut line = String::from_utf8_lossy_owned(line);
        match line.find(LOG_PREFIX) {
            Some(start) if !is_server_label(&line[..start]) => {
                unfinished.extend(line.drain(..start));
                lines.send(line)?;
            }
            _ => lines.send(mem::take(&mut unfinished) + &line)?,
        }
    }
    if !unfinished.is_empty() {
        lines.send(unfinished)?;
    }
    Ok(())
}

/// Returns whether this is a label such as `[2] `, which `node --all` puts before a child's lines.
fn is_server_label(text: &str) -> bool {
    text.strip_circumfix("[", "] ").is_some_and(|pid| pid.trim_start().parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use crate::{Process, command};

    const UP: &str = "raft-cluster: server 2: peer 1 is up";

    /// Returns the lines that a test reads from a process which writes `text` to stderr.
    fn read_stderr(text: &str) -> Vec<String> {
        let mut shell = command("sh");
        shell.args(["-c", r#"printf %s "$0" >&2"#, text]);
        Process::spawn(&mut shell).finish().stderr
    }

    #[test]
    fn a_line_that_the_log_has_split_is_read_whole() {
        let written = "sensor 1raft-cluster: server 2: peer 1 is up\n \
                       sent no reading: expected value at line 1 column 1\n";
        let whole = "sensor 1 sent no reading: expected value at line 1 column 1";
        assert_eq!(read_stderr(written), [UP, whole]);
    }

    #[test]
    fn the_log_may_split_a_line_several_times_and_just_before_its_end() {
        let written = format!("one{UP}\n{UP}\n two{UP}\n\nnext\n");
        assert_eq!(read_stderr(&written), [UP, UP, UP, "one two", "next"]);
    }

    #[test]
    fn a_split_line_that_never_ends_is_read_too() {
        assert_eq!(read_stderr(&format!("killed{UP}\n")), [UP, "killed"]);
    }

    #[test]
    fn whole_lines_stay_unchanged_also_behind_the_label_of_a_server() {
        let lines = ["first", "", UP, &format!("[ 2] {UP}"), "last"];
        assert_eq!(read_stderr(&lines.join("\n")), lines);
    }
}
