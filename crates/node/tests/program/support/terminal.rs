//! A program at a terminal.

use std::io::Write;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};

use harness::{Process, Site};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use pty_process::blocking::{self, Pty};

use super::NODE;

/// A program whose stdin is a terminal, and the keyboard of that terminal. Stdout and stderr are
/// pipes.
pub(crate) struct Terminal {
    keyboard: Pty,
    pub(crate) node: Process,
}

impl Terminal {
    pub(crate) fn run(command: Command) -> Self {
        let (keyboard, terminal) = blocking::open().unwrap();
        // The test does not read the echo.
        let mut modes = tcgetattr(keyboard.as_fd()).unwrap();
        modes.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(keyboard.as_fd(), SetArg::TCSANOW, &modes).unwrap();
        let command = blocking::Command::from(command);
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { keyboard, node: Process::adopt(command.spawn(terminal).unwrap()) }
    }

    /// Runs `node`. The terminal gives it a session, and thereby a process group, of its own.
    pub(crate) fn node(site: &Site, arguments: &[&str]) -> Self {
        let mut command = site.command(NODE);
        command.args(arguments);
        Self::run(command)
    }

    /// Starts server `pid` of the cluster, and waits until it reads the terminal.
    pub(crate) fn server(site: &Site, pid: u32, arguments: &[&str]) -> Self {
        let own = ["--pid", &pid.to_string()];
        let terminal = Self::node(site, &[&own, arguments].concat());
        terminal.node.stderr.until("a line typed goes to all");
        terminal
    }

    /// Starts servers 1 and 2, and waits until each receives the greeting of the other.
    pub(crate) fn two_servers(site: &Site, arguments: &[&str]) -> [Self; 2] {
        let terminals = [1, 2].map(|pid| Self::server(site, pid, arguments));
        terminals[0].node.stdout.until("peer 2 to all: hello there");
        terminals[1].node.stdout.until("peer 1 to all: hello there");
        terminals
    }

    pub(crate) fn types(&mut self, line: &str) {
        self.keyboard.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// Presses Ctrl-D.
    pub(crate) fn ends_input(&mut self) {
        self.keyboard.write_all(b"\x04").unwrap();
    }

    pub(crate) fn hangs_up(self) -> Process {
        self.node
    }
}
