//! A running program whose output is read line by line.

use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded, unbounded};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// How long to wait for anything. Only a defect takes so long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A process that leads a process group. Dropping it kills the group.
pub(crate) struct Process {
    group: Pid,
    pub(crate) stdout: Lines,
    pub(crate) stderr: Lines,
    exit: Receiver<ExitStatus>,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::new(command.stderr(Stdio::piped()).process_group(0).spawn().unwrap())
    }

    pub(crate) fn new(mut child: Child) -> Self {
        let group = Pid::from_raw(child.id().try_into().unwrap());
        let stdout = Lines::of(child.stdout.take());
        let stderr = Lines::of(child.stderr.take());
        let (send, exit) = bounded(1);
        thread::spawn(move || send.send(child.wait().unwrap()));
        Self { group, stdout, stderr, exit }
    }

    /// Sends a signal to the process group, as a terminal does.
    pub(crate) fn signal(&self, signal: Signal) {
        killpg(self.group, signal).unwrap();
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn id(&self) -> Pid {
        self.group
    }

    /// Waits for the end of the process, and returns the rest of its output.
    pub(crate) fn finish(self) -> Finished {
        let code = self.exit.recv_timeout(TIMEOUT).expect("the process ends").code();
        Finished { code, stdout: self.stdout.rest(), stderr: self.stderr.rest() }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails if the whole group has ended.
        let _ = killpg(self.group, Signal::SIGKILL);
    }
}

#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<String>,
    pub(crate) stderr: Vec<String>,
}

/// The lines of a stream that have not been taken yet.
pub(crate) struct Lines(Receiver<String>);

impl Lines {
    fn of(stream: Option<impl Read + Send + 'static>) -> Self {
        let (send, lines) = unbounded();
        if let Some(stream) = stream {
            thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    if send.send(line).is_err() {
                        break;
                    }
                }
            });
        }
        Self(lines)
    }

    /// Takes the lines up to the first one that contains this text.
    pub(crate) fn until(&self, text: &str) -> Vec<String> {
        self.until_all(&[text])
    }

    /// Takes lines until each of these texts was in one of them, in any order.
    pub(crate) fn until_all(&self, texts: &[impl AsRef<str> + Debug]) -> Vec<String> {
        let mut lines = Vec::<String>::new();
        let deadline = Instant::now() + TIMEOUT;
        while !texts.iter().all(|text| lines.iter().any(|line| line.contains(text.as_ref()))) {
            match self.0.recv_deadline(deadline) {
                Ok(line) => lines.push(line),
                Err(error) => panic!("instead of {texts:?} came {lines:#?}: {error}"),
            }
        }
        lines
    }

    /// Takes the lines up to the end of the stream.
    pub(crate) fn rest(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.0.recv_deadline(deadline) {
                Ok(line) => lines.push(line),
                Err(RecvTimeoutError::Disconnected) => return lines,
                Err(RecvTimeoutError::Timeout) => panic!("the stream does not end: {lines:#?}"),
            }
        }
    }
}

/// Removes the last field of a line of `--json`, which is the time.
pub(crate) fn without_time(line: &str) -> String {
    let (rest, time) = line.rsplit_once(r#","at":"#).unwrap_or_else(|| panic!("no time: {line}"));
    assert!(time.strip_suffix('}').is_some_and(|time| time.parse::<f64>().is_ok()), "{line}");
    format!("{rest}}}")
}
