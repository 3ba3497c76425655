//! Reads commands from stdin: from the user at a terminal, from a pipe, or from the parent process.

use std::io::{self, BufRead, IsTerminal};
use std::{process, str, thread};

use anyhow::Result;
use raft_cluster::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use serde::{Deserialize, Serialize};

use crate::args::{Args, Mode};
use crate::console::{Exit, warn};
use crate::threads;

/// A command to a server. A parent writes it as JSON, since a signal would kill a starting child.
#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Sends a typed line.
    Send(Vec<u8>),
    /// Lets the server end once its peers have finished.
    CloseOutbox,
    /// Ends the server once its peers have received its lines.
    Finish,
    Shutdown,
    Reload,
}

/// Starts the thread that passes the commands to `execute`. Shows the `hint` at a terminal.
pub fn start(
    args: &Args,
    hint: &'static str,
    mut execute: impl FnMut(Command) + Send + 'static,
) -> Result<()> {
    let Args { supervised, stay, linger, stdin: reads_any_input, .. } = *args;
    let runs_all = matches!(args.mode(), Mode::All);
    threads::spawn("stdin", move || {
        let stdin = io::stdin().lock();
        if supervised {
            let commands = serde_json::Deserializer::from_reader(stdin).into_iter();
            for command in commands.map_while(Result::ok) {
                execute(command);
            }
            // The pipe ends or breaks only when the parent exits, so even `kill -9` leaves no
            // orphans.
            process::exit(Exit::Interrupted as i32);
        }
        let is_interactive = is_interactive();
        if is_interactive {
            let key = if stay { "Ctrl-C" } else { "Ctrl-D" };
            warn(format_args!("{hint}; {key} quits"));
        } else if !reads_any_input {
            ignore_input(|| execute(Command::CloseOutbox));
            return;
        }
        // A read fails when the terminal is closed, which also ends the input.
        for line in stdin.split(b'\n').map_while(Result::ok) {
            execute(Command::Send(line));
        }
        if stay {
            return;
        }
        if runs_all || !is_interactive {
            // A server that finished at once could miss the last lines of the others, whose input
            // ends at the same time. Without their outboxes, all of them end as soon as those lines
            // have arrived.
            execute(Command::CloseOutbox);
            thread::sleep(linger);
        }
        execute(Command::Finish);
    })?;
    Ok(())
}

/// Lets the server go on without its input, and warns if the input has any data.
///
/// A pipe may stay open and silent for ever, for example under a supervisor. So the server must not
/// wait for it, and this only watches it. The data stays unread, in case a script still needs it.
fn ignore_input(close_outbox: impl FnOnce()) {
    let stdin = io::stdin();
    let has_data = || !stdin.is_terminal() && ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
    let warning = "the standard input is ignored; to send its lines, pass `--stdin`";
    if has_data() {
        // The warning comes first, because the program may end as soon as the outbox is closed.
        warn(warning);
        close_outbox();
        return;
    }
    close_outbox();
    let waited = retry_on_intr(|| poll(&mut [PollFd::new(&stdin, PollFlags::IN)], None));
    if waited.is_ok() && has_data() {
        warn(warning);
    }
}

/// Returns whether the user can type to this process. A background job is suspended if it reads.
fn is_interactive() -> bool {
    let stdin = io::stdin();
    let is_in_background = || tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp());
    stdin.is_terminal() && !is_in_background()
}

/// Splits a line that begins with a pid and the separator, such as `2>text`.
pub fn split_pid(line: &[u8], separator: u8) -> Option<(Pid, &[u8])> {
    let end = line.iter().position(|&byte| byte == separator)?;
    let pid = str::from_utf8(&line[..end]).ok()?.parse().ok()?;
    Some((pid, &line[end + 1..]))
}

#[test]
fn only_a_number_before_the_separator_is_a_pid() {
    assert_eq!(split_pid(b"12>a > b", b'>'), Some((Pid::new(12), &b"a > b"[..])));
    assert_eq!(split_pid(b"2>", b'>'), Some((Pid::new(2), &b""[..])));
    for line in ["", "2", "good > evil", "> quoted", "2 > 1", "-1>", "99999999999>"] {
        assert_eq!(split_pid(line.as_bytes(), b'>'), None, "{line}");
    }
}
