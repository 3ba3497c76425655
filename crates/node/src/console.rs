//! Stdout, stderr and the exit status.

use std::env;
use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};

use raft_terminal::STDERR;

/// Stdout gets a line of up to this size in one write, so that it does not mix with the lines of
/// other processes in the same file. A longer line is written in pieces, to save memory.
const BUFFER_BYTES: usize = 1 << 20;

/// The program's exit status, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exit {
    Success = 0,
    /// Messages were not sent or not acknowledged, a server died, or stdin or stdout failed.
    Incomplete = 1,
    /// The arguments or the configuration are wrong, or a server could not start.
    CannotStart = 2,
    /// Shells report this status after Ctrl-C.
    Interrupted = 130,
}

/// Writes lines to stdout. After a write error, it remembers the error and discards further lines,
/// so that the servers can still shut down.
pub struct Stdout {
    writer: BufWriter<io::Stdout>,
    error: Option<io::Error>,
}

impl Default for Stdout {
    fn default() -> Self {
        Self { writer: BufWriter::with_capacity(BUFFER_BYTES, io::stdout()), error: None }
    }
}

impl Stdout {
    pub fn print(&mut self, line: impl Display) {
        self.attempt(|writer| {
            writeln!(writer, "{line}")?;
            writer.flush()
        });
    }

    /// Writes a piece of a line. The last piece ends with `\n`.
    pub fn write(&mut self, piece: &[u8]) {
        self.attempt(|writer| {
            writer.write_all(piece)?;
            if piece.ends_with(b"\n") { writer.flush() } else { Ok(()) }
        });
    }

    fn attempt(&mut self, write: impl FnOnce(&mut BufWriter<io::Stdout>) -> io::Result<()>) {
        if self.error.is_none() {
            self.error = write(&mut self.writer).err();
        }
    }

    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Warns if a write to stdout has failed, and returns the resulting exit status. A pipe that
    /// the reader has closed, as in `node | head`, does not count as a failure.
    pub fn finish(&self) -> Exit {
        match &self.error {
            Some(error) if error.kind() != ErrorKind::BrokenPipe => {
                warn(format_args!("cannot write to stdout: {error}"));
                Exit::Incomplete
            }
            _ => Exit::Success,
        }
    }
}

/// Prints `node: <message>` on stderr, without blocking.
pub fn warn(message: impl Display) {
    STDERR.print(format_args!("node: {message}"));
}

pub fn has_colors(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Joins the items with commas.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
