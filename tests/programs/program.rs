//! Starts, exercises and stops each of the three programs in its own way.

use std::io::{self, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;

use harness::{BOUND, Finished, Process, Signal, Site, example};
use raft_cluster::Pid;

use crate::peer::{Peer, raft_message};

/// The pid of the program under test.
pub const PROGRAM: Pid = Pid::new(2);

/// More messages of 1,000 bytes than an outbox, a send window and an inbox hold together.
pub const FLOOD_LEN: usize = 20_000;

/// Returns numbered messages of 1,000 bytes.
pub fn flood() -> impl Iterator<Item = String> {
    (0..FLOOD_LEN).map(|number| format!("{number:05}{}", "x".repeat(995)))
}

#[derive(Clone, Copy, PartialEq)]
pub enum Program {
    Service,
    Producer,
    Election,
}

impl Program {
    pub fn command(self, site: &Site) -> Command {
        let name = match self {
            Self::Service => "service",
            Self::Producer => "producer",
            Self::Election => "election",
        };
        let mut command = site.command(example(name));
        command.arg(PROGRAM.to_string()).stdin(Stdio::piped());
        command
    }

    pub fn start(self, site: &Site) -> Running {
        self.adopt(self.command(site).spawn().unwrap())
    }

    pub fn adopt(self, mut child: Child) -> Running {
        let input = child.stdin.take();
        Running { process: Process::adopt(child), program: self, input, term: 0 }
    }

    /// Returns the exit code after a failure. It is 101 if the closure of `run` has panicked.
    pub fn failure_code(self) -> i32 {
        match self {
            Self::Election => 101,
            Self::Service | Self::Producer => 1,
        }
    }
}

pub struct Running {
    pub process: Process,
    program: Program,
    input: Option<ChildStdin>,
    /// The last term into which the test has forced `election`.
    term: u64,
}

impl Running {
    /// Checks that the program still does its job for this peer.
    pub fn assert_works(&mut self, peer: &Peer) {
        match self.program {
            Program::Service => {
                let answer = peer.server.asker().ask(PROGRAM, "hello", BOUND).unwrap();
                assert_eq!(answer.msg, "HELLO");
            }
            Program::Producer => {
                self.write("hello\n");
                assert_eq!(peer.receive().msg, "hello");
            }
            Program::Election => {
                // Skip many terms, so that no earlier heartbeat can pass the check.
                self.term += 1_000;
                peer.deliver([raft_message("Heartbeat", self.term)]);
                peer.elect_program(self.term);
            }
        }
    }

    /// Writes to the input of `producer`.
    pub fn write(&self, text: &str) {
        self.input.as_ref().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Feeds `producer` the rest of its input, and waits until its peer holds it up.
    pub fn feed_until_stalled(&mut self, lines: impl Iterator<Item = String> + Send + 'static) {
        let mut input = self.input.take().unwrap();
        // The result is ignored, because some scenarios stop the program before its input ends.
        thread::spawn(move || -> io::Result<()> {
            for line in lines {
                writeln!(input, "{line}")?;
            }
            Ok(())
        });
        self.process.stderr.until("slow or away");
    }

    /// Ends the input of `producer`.
    pub fn end_input(&mut self) {
        self.input = None;
    }

    /// Ends the input of `producer`, or sends SIGTERM to any other program. It must exit with 0,
    /// and must not have reported a loss.
    #[track_caller]
    pub fn assert_stops_cleanly(mut self) {
        match self.program {
            Program::Producer => self.end_input(),
            _ => self.process.signal(Signal::TERM),
        }
        let finished = self.assert_exits_with(0);
        for line in &finished.stderr {
            // Events and the beginning of the stop have a colon after the pid, unlike warnings.
            let rest = line.trim_start_matches(&format!("raft-cluster: server {PROGRAM}: "));
            assert!(!rest.contains("raft-cluster:") && !rest.contains("returned"), "{line}");
        }
    }

    /// Sends SIGTERM. The program must fail, and give this reason.
    #[track_caller]
    pub fn assert_stop_fails(self, reason: &str) {
        self.process.signal(Signal::TERM);
        let finished = self.assert_exits_with(1);
        assert!(finished.text().contains(reason), "{finished:?}");
    }

    #[track_caller]
    pub fn assert_exits_with(mut self, code: i32) -> Finished {
        let finished = self.process.finish();
        assert_eq!(finished.code, Some(code), "{:#?}", finished.stderr);
        finished
    }
}
