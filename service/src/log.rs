//! Prints the log from a thread of its own, so that a blocked output does not stop the server.

use std::env::{self, VarError};
use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, registry};

use crate::error::{Context, Error};

/// How many lines wait for the output. Further ones are dropped.
const CAPACITY: usize = 1_024;

/// How long an ending program waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits for the queued lines when it is dropped.
pub(crate) struct Log(Sender<Job>);

enum Job {
    Print(Vec<u8>),
    /// The printer drops this sender, and so tells that it has printed all earlier lines.
    Flush(Sender<()>),
}

impl Log {
    /// Starts the log with the filter in `RUST_LOG`. A subscriber that the program has installed stays in charge.
    pub(crate) fn start(default_filter: &str) -> Result<Self, Error> {
        let filter = match env::var("RUST_LOG") {
            Err(VarError::NotPresent) => default_filter.to_owned(),
            filter => filter.context("cannot read RUST_LOG")?,
        };
        let filter: Targets =
            filter.parse().context("RUST_LOG is not a filter, such as raft_replica=warn")?;
        let (sender, jobs) = bounded(CAPACITY);
        let builder = thread::Builder::new().name("service-log".to_owned());
        builder.spawn(move || print(&jobs)).context("cannot start a thread")?;

        let queue = sender.clone();
        let format = fmt::layer().with_ansi(false).log_internal_errors(false);
        let format = format.with_writer(move || Queue(queue.clone()));
        // This fails only if there is a subscriber already.
        let _ = registry().with(filter).with(format).try_init();
        Ok(Self(sender))
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let (sender, flushed) = bounded(0);
        if self.0.send_timeout(Job::Flush(sender), FLUSH_TIMEOUT).is_ok() {
            // Both a disconnection and a timeout end the wait.
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

fn print(jobs: &Receiver<Job>) {
    for job in jobs {
        match job {
            Job::Print(line) => {
                // A closed or full output must not stop the server.
                let _ = io::stdout().write_all(&line);
            }
            Job::Flush(sender) => drop(sender),
        }
    }
}

/// Takes one line with each write.
struct Queue(Sender<Job>);

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.try_send(Job::Print(line.to_vec())).map_err(|_| io::ErrorKind::WouldBlock)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
