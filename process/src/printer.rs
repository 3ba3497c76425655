//! Writes to stdout and stderr from threads of their own, because a write to a full pipe blocks until its reader
//! continues.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};

/// How many lines may wait for a stream. Further lines are dropped.
const CAPACITY: usize = 1_024;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The standard output of the process.
pub static STDOUT: Printer = Printer::new("stdout", |bytes| io::stdout().write_all(bytes));

/// The standard error of the process. It has its own thread, so that errors appear while stdout is blocked.
pub static STDERR: Printer = Printer::new("stderr", |bytes| io::stderr().write_all(bytes));

/// An output stream that drops lines rather than block its callers.
///
/// Until [`start`](Self::start) has succeeded, it writes directly. A program can therefore report that it has no thread.
#[derive(Debug)]
pub struct Printer {
    name: &'static str,
    write: fn(&[u8]) -> io::Result<()>,
    queue: OnceLock<Sender<Job>>,
}

enum Job {
    Print(Vec<u8>),
    /// The thread drops this sender when it has printed all earlier lines.
    Drain(Sender<()>),
}

impl Printer {
    const fn new(name: &'static str, write: fn(&[u8]) -> io::Result<()>) -> Self {
        Self { name, write, queue: OnceLock::new() }
    }

    /// Starts the thread that writes.
    ///
    /// # Errors
    ///
    /// If the thread cannot start.
    pub fn start(&'static self) -> io::Result<()> {
        let (queue, jobs) = bounded(CAPACITY);
        thread::Builder::new().name(self.name.to_owned()).spawn(move || {
            for job in jobs {
                self.execute(job);
            }
        })?;
        // After an earlier start, this drops the new queue, which ends the new thread.
        let _ = self.queue.set(queue);
        Ok(())
    }

    /// Prints a line, or drops it if too many lines are waiting.
    pub fn print(&self, line: impl Display) {
        self.submit(format!("{line}\n").into_bytes());
    }

    /// Waits until all earlier lines are written, but for one second at most.
    pub fn drain(&self) {
        let Some(queue) = self.queue.get() else { return };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let (sender, drained) = bounded(0);
        if queue.send_deadline(Job::Drain(sender), deadline).is_ok() {
            // Both a disconnection and a timeout end the wait.
            let _ = drained.recv_deadline(deadline);
        }
    }

    fn submit(&self, bytes: Vec<u8>) {
        let job = Job::Print(bytes);
        match self.queue.get() {
            // A full queue drops the line.
            Some(queue) => drop(queue.try_send(job)),
            None => self.execute(job),
        }
    }

    fn execute(&self, job: Job) {
        match job {
            // A closed stream or a full disk must not stop a server, and there is nowhere to report it.
            Job::Print(bytes) => drop((self.write)(&bytes)),
            Job::Drain(sender) => drop(sender),
        }
    }
}

/// Prints or drops the bytes of each write as a whole. `tracing` formats an event before it writes it.
impl Write for &Printer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.submit(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn a_blocked_stream_loses_the_latest_lines_and_blocks_no_caller() {
        static STREAM: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        static PRINTER: Printer =
            Printer::new("test", |bytes| STREAM.lock().unwrap().write_all(bytes));
        PRINTER.start().unwrap();

        let blockade = STREAM.lock().unwrap();
        for number in 0..2 * CAPACITY {
            PRINTER.print(number);
        }
        PRINTER.drain();
        drop(blockade);

        let (sender, drained) = bounded(0);
        PRINTER.queue.get().unwrap().send(Job::Drain(sender)).unwrap();
        drained.recv().unwrap_err();
        let printed = String::from_utf8(STREAM.lock().unwrap().clone()).unwrap();
        assert!(printed.starts_with("0\n1\n2\n"));
        // The thread holds one line beside those in the queue.
        assert!((CAPACITY..=CAPACITY + 1).contains(&printed.lines().count()));
    }
}
