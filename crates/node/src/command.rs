//! The commands to a server, and their form on the pipe from a parent process to its child.

use std::io::{self, BufRead, Write};

/// A command to a server. A parent process writes these to its child's stdin. It does not use
/// signals, because a signal would kill a child that has not installed its handlers yet.
#[derive(Debug, PartialEq)]
pub enum Command {
    /// Sends a line of input as a message. The line contains no `\n`.
    Send(Vec<u8>),
    /// Sets the exit status, because the rest of the input cannot be read.
    FailInput,
    /// Drops the server's outbox, so that the server ends once its peers have finished too.
    CloseOutbox,
    /// Calls `Server::finish`, which ends the server once its peers have received its messages.
    Finish,
    Shutdown,
    Reload,
}

impl Command {
    /// Writes the command as one line.
    pub fn write_to(&self, mut pipe: impl Write) -> io::Result<()> {
        match self {
            Self::Send(line) => pipe.write_all(&[b"send ", line.as_slice(), b"\n"].concat()),
            Self::FailInput => pipe.write_all(b"fail-input\n"),
            Self::CloseOutbox => pipe.write_all(b"close-outbox\n"),
            Self::Finish => pipe.write_all(b"finish\n"),
            Self::Shutdown => pipe.write_all(b"shutdown\n"),
            Self::Reload => pipe.write_all(b"reload\n"),
        }
    }

    /// Reads the next command. Returns `None` if the pipe has ended or broken, even within a line.
    pub fn read_from(mut pipe: impl BufRead) -> Option<Self> {
        let mut line = Vec::new();
        pipe.read_until(b'\n', &mut line).ok()?;
        Some(match line.strip_suffix(b"\n")? {
            b"fail-input" => Self::FailInput,
            b"close-outbox" => Self::CloseOutbox,
            b"finish" => Self::Finish,
            b"shutdown" => Self::Shutdown,
            b"reload" => Self::Reload,
            other => Self::Send(other.strip_prefix(b"send ")?.to_vec()),
        })
    }
}

#[test]
fn commands_cross_a_pipe_unchanged_unless_they_are_cut() {
    let commands = [
        Command::Send(b"finish".to_vec()),
        Command::Send(b"\xff \r".to_vec()),
        Command::Send(Vec::new()),
        Command::FailInput,
        Command::CloseOutbox,
        Command::Finish,
        Command::Shutdown,
        Command::Reload,
    ];
    let mut written = Vec::new();
    for command in &commands {
        command.write_to(&mut written).unwrap();
    }
    written.extend(b"send pay 10");

    let mut pipe = written.as_slice();
    let read: Vec<_> = std::iter::from_fn(|| Command::read_from(&mut pipe)).collect();
    assert_eq!(read, commands);
}
