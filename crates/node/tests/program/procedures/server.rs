//! One process of `node`, which broadcasts the lines of its standard input.

use std::process::Stdio;

use harness::Process;

use super::cluster::Reload;
use super::hosts::Hosts;
use super::traffic::Traffic;
use crate::support::RunNode;

pub(super) struct Server {
    pid: u32,
    pub(super) process: Process,
    /// Where the server listens.
    pub(super) url: String,
    /// Whether the test still gives the server messages to send.
    pub(super) is_sending: bool,
    /// The lines of both outputs that are not traffic, and that the test has not taken yet.
    pub(super) lines: Vec<String>,
}

impl Server {
    /// Starts a server, and waits until it listens.
    pub(super) fn start(hosts: &Hosts, pid: u32, reload: Reload) -> Self {
        // On a busy machine, a drain may need longer than the default of `--linger`.
        let mut command = hosts.site.node_command(&["--stay", "--stdin", "--linger=40"]);
        command.arg("--pid").arg(pid.to_string());
        command.arg("--config").arg(hosts.config_file(pid));
        if hosts.use_tls() {
            command.arg("--secret-key").arg(hosts.key_file(pid));
        }
        if reload == Reload::WatchConfig {
            command.arg("--watch-config");
        }
        let process = Process::spawn(command.stdin(Stdio::piped()));
        let url = process.stdout.after("listens on ");
        Self { pid, process, url, is_sending: true, lines: Vec::new() }
    }

    pub(super) fn send(&self, traffic: &mut Traffic) {
        if self.is_sending {
            self.process.write_line(&traffic.next_number(self.pid).to_string());
        }
    }

    /// Reads what the server has printed so far.
    pub(super) fn read(&mut self, traffic: &mut Traffic) {
        self.record(self.process.stdout.unread(), traffic);
        self.record(self.process.stderr.unread(), traffic);
    }

    /// Reads the rest of the output of a server that has exited. Returns the line with its final
    /// counts of messages.
    pub(super) fn finish(mut self, traffic: &mut Traffic) -> String {
        let finished = self.process.finish();
        self.record(finished.stdout, traffic);
        self.record(finished.stderr, traffic);
        self.take_line("has ended: ").unwrap_or_else(|| panic!("server {} has died", self.pid))
    }

    /// Removes the first line that contains this text, and returns it.
    pub(super) fn take_line(&mut self, text: &str) -> Option<String> {
        let index = self.lines.iter().position(|line| line.contains(text))?;
        Some(self.lines.remove(index))
    }

    pub(super) fn has_printed(&self, text: &str) -> bool {
        self.lines.iter().any(|line| line.contains(text))
    }

    fn record(&mut self, lines: Vec<String>, traffic: &mut Traffic) {
        for line in lines {
            if let Some((from, number)) = parse_message(&line) {
                traffic.receive(from, self.pid, number);
            } else {
                // A test that fails shows these lines.
                println!("[{}] {line}", self.pid);
                self.lines.push(line);
            }
        }
    }
}

/// Returns the sender and the number in a line such as `peer 2 to all: 17`.
fn parse_message(line: &str) -> Option<(u32, u64)> {
    let (from, number) = line.strip_prefix("peer ")?.split_once(" to all: ")?;
    Some((from.parse().ok()?, number.parse().ok()?))
}
