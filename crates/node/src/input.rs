//! Reads commands from stdin: from the user at a terminal, from a pipe, or from the parent process.

mod lines;

use std::io::{self, BufRead, IsTerminal};
use std::{process, str, thread};

use anyhow::Result;
use raft_cluster::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, ioctl_fionread, retry_on_intr};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

use crate::args::{Args, Mode};
use crate::command::Command;
use crate::console::{Exit, warn};
use crate::signals::Interruption;
use crate::threads::Reserved;

/// The thread that reads stdin. It reads nothing until [`start`](Self::start).
pub struct Reader {
    thread: Reserved<()>,
    hint: &'static str,
    interruption: Interruption,
}

impl Reader {
    /// If stdin is a terminal, the thread will first print `hint`, which tells the user what to type.
    pub fn new(hint: &'static str, interruption: Interruption) -> Result<Self> {
        Ok(Self { thread: Reserved::new("stdin")?, hint, interruption })
    }

    /// Begins to turn the input into commands, and to pass them to `execute`.
    pub fn start(self, args: &Args, mut execute: impl FnMut(Command) + Send + 'static) {
        let Self { thread, hint, interruption } = self;
        let Args { supervised, stay, linger, stdin: reads_any_input, .. } = *args;
        let runs_all = matches!(args.mode(), Mode::All);
        thread.run(move || {
            let mut stdin = io::stdin().lock();
            if supervised {
                while let Some(command) = Command::read_from(&mut stdin) {
                    execute(command);
                }
                // Stdin is a pipe from the parent process, and ends or breaks only when the parent
                // exits. Exit too, so that even `kill -9` of the parent leaves no orphans.
                process::exit(Exit::Interrupted as i32);
            }
            // Ask early, because a closed terminal no longer counts as one.
            let is_terminal = stdin.is_terminal();
            let is_interactive = is_interactive();
            if is_interactive {
                let key = if stay { "Ctrl-C" } else { "Ctrl-D" };
                warn(format_args!("{hint}; {key} quits"));
            } else if !reads_any_input {
                ignore_input(|| execute(Command::CloseOutbox));
                return;
            }
            match send_lines(stdin, &interruption, &mut execute) {
                Err(error) if !(is_terminal && is_hangup(&error)) => {
                    warn(format_args!("cannot read stdin: {error}"));
                    execute(Command::FailInput);
                }
                _ if stay => return,
                _ => {}
            }
            if runs_all || !is_interactive {
                // Stdin has ended, but the other servers may still be sending their last lines. To
                // receive those, close only the outbox, and wait for `linger` before finishing. The
                // server ends sooner if all peers close their outboxes too.
                execute(Command::CloseOutbox);
                thread::sleep(linger);
            }
            execute(Command::Finish);
        });
    }
}

fn send_lines(
    input: impl BufRead,
    interruption: &Interruption,
    mut execute: impl FnMut(Command),
) -> io::Result<()> {
    let rest = lines::read(input, |line| execute(Command::Send(line)))?;
    if rest.is_empty() {
        return Ok(());
    }
    // A signal to the whole pipeline also ends the program that writes to it, usually within a line.
    if !is_file() {
        if interruption.arrives_soon() {
            return Ok(());
        }
        if interruption.has_hung_up() {
            return Err(io::Error::other(
                "its last line has no line end, so SIGHUP may have cut it, and it was not sent",
            ));
        }
    }
    execute(Command::Send(rest));
    Ok(())
}

/// Returns whether stdin is a regular file, whose end does not depend on a running writer.
fn is_file() -> bool {
    fstat(io::stdin()).is_ok_and(|status| FileType::from_raw_mode(status.st_mode).is_file())
}

/// Returns whether a read from a terminal has failed because the terminal was closed, which is a
/// normal end of the input.
fn is_hangup(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Closes the outbox without sending any lines from stdin. If stdin has data, or gets some later,
/// warns that the data is ignored.
///
/// The outbox is closed before the wait for data, because that wait may never end: under a process
/// supervisor, for example, stdin may be a pipe that stays open and empty. The data is never read,
/// in case a calling script still needs it.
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

/// Returns whether stdin is a terminal and this process runs in the foreground. A background
/// process would be suspended if it read from the terminal.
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
