//! Runs the examples.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::{env, fs, thread};

use crossbeam_channel::{Receiver, unbounded};
use rustix::process::{Pid, Signal, kill_process};

use crate::BOUND;
use crate::tally::Site;

/// Is killed when it is dropped.
pub struct Process {
    child: Child,
    lines: Receiver<String>,
}

pub fn program() -> PathBuf {
    example("bookings")
}

pub fn example(name: &str) -> PathBuf {
    let program = env::current_exe().unwrap().with_file_name("../examples").join(name);
    assert!(program.exists(), "run `cargo test -p raft-service`, which builds the example");
    program
}

/// Returns the command for a server. A shell runs `setup` first, such as a `ulimit`.
pub fn server_command(site: &Site, pid: u32, setup: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("{setup}\nexec \"$0\" \"$@\"")).arg(program());
    command.args(["--pid", &pid.to_string(), "--config"]).arg(site.path("config.json"));
    command
}

impl Process {
    pub fn start(command: &mut Command) -> Self {
        let mut child = command.env_remove("RUST_LOG").stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = unbounded();
        thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
        Self { child, lines }
    }

    /// Returns the lines up to the first one with this text, including that.
    pub fn lines_until(&self, text: &str) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        while !lines.last().is_some_and(|line| line.contains(text)) {
            lines.push(self.lines.recv_timeout(BOUND).expect(text));
        }
        lines
    }

    /// Returns the last word of the next line with this text.
    pub fn await_url(&self, text: &str) -> String {
        let line = self.lines_until(text).pop().unwrap();
        line.rsplit(' ').next().unwrap().to_owned()
    }

    pub fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }

    /// Returns the most memory that the process has ever had resident. This needs Linux.
    pub fn peak_mebibytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1_024
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}
