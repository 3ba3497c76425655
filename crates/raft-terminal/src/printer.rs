//! Writes to stdout and stderr from dedicated threads. A write to a full pipe blocks until the
//! other end reads from it, and that must not stall the threads of a server.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{iter, thread};

use crossbeam_channel::{Receiver, Sender, bounded};

/// How many lines can be queued for one stream. While the queue is full, new lines are dropped.
const CAPACITY: usize = 4_096;

/// The queue length from which lines at the levels `DEBUG` and `TRACE` are dropped. It is below
/// `CAPACITY`, so that verbose output, such as a line for each request, leaves space for warnings.
const DETAIL_CAPACITY: usize = 3_072;

/// The maximum size of a batch of lines, which is the most that a pipe writes atomically. A larger
/// write could be interleaved with the output of another process.
const BATCH_BYTES: usize = 4_096;

/// How long the thread sleeps after a write, so that new lines accumulate into a batch. Otherwise
/// each line of a busy log would cost a wake-up and a system call.
const BATCH_TIME: Duration = Duration::from_millis(20);

const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The standard output of the process.
pub static STDOUT: Printer = Printer::new("stdout", |bytes| io::stdout().write_all(bytes));

/// The standard error of the process. It is written by a separate thread, so that errors appear
/// while stdout is blocked.
pub static STDERR: Printer = Printer::new("stderr", |bytes| io::stderr().write_all(bytes));

/// An output stream that drops lines rather than block its callers.
///
/// Until [`start`](Self::start) succeeds, it writes directly. A program can therefore report that
/// it cannot start a thread.
#[derive(Debug)]
pub struct Printer {
    name: &'static str,
    write: fn(&[u8]) -> io::Result<()>,
    queue: OnceLock<Sender<Request>>,
    /// How many lines have been dropped since the last warning about dropped lines.
    dropped: AtomicU64,
}

/// A writer for low-priority lines. If the stream is slow, these lines are dropped before ordinary
/// ones are.
#[derive(Debug)]
pub struct Details<'a>(&'a Printer);

enum Request {
    Print(Vec<u8>),
    /// Asks the printing thread to drop this sender once it has written all earlier lines, which
    /// wakes `drain`.
    Drain(Sender<()>),
}

impl Printer {
    const fn new(name: &'static str, write: fn(&[u8]) -> io::Result<()>) -> Self {
        Self { name, write, queue: OnceLock::new(), dropped: AtomicU64::new(0) }
    }

    /// Starts the thread that writes.
    ///
    /// # Errors
    ///
    /// If the thread cannot start.
    pub fn start(&'static self) -> io::Result<()> {
        let (queue, requests) = bounded(CAPACITY);
        thread::Builder::new().name(self.name.to_owned()).spawn(move || self.run(&requests))?;
        // If the printer has already been started, `set` fails and the new sender is dropped, which
        // ends the thread that was just spawned.
        let _ = self.queue.set(queue);
        Ok(())
    }

    /// Prints a line, or drops it if too many lines are waiting.
    pub fn print(&self, line: impl Display) {
        self.submit(format!("{line}\n").into_bytes(), CAPACITY);
    }

    /// Returns a writer for lines that may be dropped first.
    pub fn details(&self) -> Details<'_> {
        Details(self)
    }

    /// Waits until all earlier lines are written, but for one second at most.
    pub fn drain(&self) {
        let Some(queue) = self.queue.get() else { return };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let (sender, drained) = bounded(0);
        if queue.send_deadline(Request::Drain(sender), deadline).is_ok() {
            // Both a disconnection and a timeout end the wait.
            let _ = drained.recv_deadline(deadline);
        }
    }

    /// Queues a line, or drops it if at least `capacity` lines are already queued. If the thread
    /// has not been started, writes the line directly.
    fn submit(&self, mut line: Vec<u8>, capacity: usize) {
        let Some(queue) = self.queue.get() else { return self.write_out(&mut line) };
        if queue.len() >= capacity || queue.try_send(Request::Print(line)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn run(&self, requests: &Receiver<Request>) {
        let mut batch = Vec::new();
        for first in requests {
            for request in iter::once(first).chain(requests.try_iter().take(CAPACITY)) {
                match request {
                    Request::Print(line) => {
                        if batch.len() + line.len() > BATCH_BYTES {
                            self.write_out(&mut batch);
                        }
                        batch.extend(line);
                    }
                    Request::Drain(sender) => {
                        self.write_out(&mut batch);
                        drop(sender);
                    }
                }
            }
            self.write_out(&mut batch);
            let dropped = self.dropped.swap(0, Ordering::Relaxed);
            if dropped > 0 {
                tracing::warn!("{dropped} lines were dropped, because {} was too slow", self.name);
            }
            thread::sleep(BATCH_TIME);
        }
    }

    fn write_out(&self, lines: &mut Vec<u8>) {
        // Ignore errors. A closed stream or a full disk must not stop a server, and there is
        // nowhere to report them.
        let _ = (self.write)(lines);
        lines.clear();
    }
}

/// Treats the bytes of each `write` call as one unit, which is either printed or dropped. Log lines
/// are therefore never cut, because `tracing` formats a whole event before it writes the event in
/// one call.
impl Write for &Printer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.submit(bytes.to_vec(), CAPACITY);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Details<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.submit(bytes.to_vec(), DETAIL_CAPACITY);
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
    fn a_blocked_stream_blocks_no_caller_and_loses_details_before_other_lines() {
        static STREAM: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        static PRINTER: Printer =
            Printer::new("test", |bytes| STREAM.lock().unwrap().write_all(bytes));
        PRINTER.start().unwrap();

        let blockade = STREAM.lock().unwrap();
        for _ in 0..2 * CAPACITY {
            PRINTER.details().write_all(b"a detail\n").unwrap();
        }
        for number in 0..2 * CAPACITY {
            PRINTER.print(number);
        }
        PRINTER.drain();
        drop(blockade);

        let (sender, drained) = bounded(0);
        PRINTER.queue.get().unwrap().send(Request::Drain(sender)).unwrap();
        drained.recv().unwrap_err();
        let printed = String::from_utf8(STREAM.lock().unwrap().clone()).unwrap();
        assert!(printed.contains("a detail\n0\n1\n2\n"));
        // The thread holds one batch beside the lines in the queue.
        assert!((CAPACITY..=CAPACITY + BATCH_BYTES / 2 + 1).contains(&printed.lines().count()));
    }
}
