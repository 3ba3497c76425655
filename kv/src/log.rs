//! Collects the log of the libraries. The main thread prints it, so a blocked output does not stop the server.

use std::env::{self, VarError};
use std::io::{self, Write};

use anyhow::{Context, Result};
use crossbeam_channel::{Receiver, Sender, bounded};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, registry};

/// How many lines wait for the output. Further ones are dropped.
const CAPACITY: usize = 1_024;

/// Starts the log with the filter in `RUST_LOG`, and returns its lines.
pub fn start() -> Result<Receiver<String>> {
    let filter = match env::var("RUST_LOG") {
        Err(VarError::NotPresent) => "info".to_owned(),
        filter => filter.context("cannot read RUST_LOG")?,
    };
    let filter: Targets =
        filter.parse().context("RUST_LOG is not a filter, such as raft_replica=warn")?;
    let (sender, lines) = bounded(CAPACITY);
    let format = fmt::layer().with_ansi(false).log_internal_errors(false);
    let output = format.with_writer(move || Queue(sender.clone()));
    registry().with(filter).with(output).try_init()?;
    Ok(lines)
}

/// Takes one line with each write.
struct Queue(Sender<String>);

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line).trim_end().to_owned();
        self.0.try_send(text).map_err(io::Error::other)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
