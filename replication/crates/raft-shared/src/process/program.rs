//! The beginning and the end of a server program.

use std::env::{self, VarError};
use std::process::ExitCode;

use raft_terminal::{STDERR, STDOUT, print_panics, survive_sighup};
use tracing::Level;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt, registry};

use super::{BoxError, describe};

/// The exit code for a wrong command line.
const WRONG_USE: u8 = 2;

/// Parses the command line, calls `run`, and prints its error. Returns 0, 1 after an error, or 2
/// for wrong use.
///
/// SIGHUP does not end the program, and a blocked stdout or stderr does not keep it from ending.
pub fn main<A: clap::Parser, E: Into<BoxError>>(run: impl FnOnce(A) -> Result<(), E>) -> ExitCode {
    let result = prepare().and_then(|()| match A::try_parse() {
        Ok(args) => run(args).map(|()| ExitCode::SUCCESS).map_err(describe),
        Err(error) if error.use_stderr() => {
            STDERR.print(error.to_string().trim_end());
            Ok(ExitCode::from(WRONG_USE))
        }
        Err(help) => help.exit(),
    });
    // Drain the log first, so that the error is printed after it if stdout and stderr go to the
    // same place.
    STDOUT.drain();
    let code = result.unwrap_or_else(|error| {
        STDERR.print(format_args!("error: {error}"));
        ExitCode::FAILURE
    });
    STDERR.drain();
    code
}

fn prepare() -> Result<(), String> {
    survive_sighup().map_err(|error| format!("cannot handle SIGHUP: {error}"))?;
    for printer in [&STDERR, &STDOUT] {
        printer.start().map_err(|error| format!("cannot start a thread: {error}"))?;
    }
    print_panics();
    Ok(())
}

/// The option `--log`. A program flattens it into its own parser.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
#[group(skip)]
pub struct LogOptions {
    /// The format of the log
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    log: LogFormat,
}

/// How the log writes its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum LogFormat {
    /// Lines for people
    Text,
    /// One JSON object per line
    Json,
}

/// Why `RUST_LOG` is unusable.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// It is not Unicode.
    #[error("cannot read RUST_LOG")]
    Unreadable(#[source] VarError),
    /// It contains a syntax error.
    #[error("RUST_LOG is not a filter, such as raft_replica=warn")]
    Invalid(#[source] ParseError),
}

impl LogOptions {
    /// Logs to [`STDOUT`], with the filter in `RUST_LOG`. A subscriber that the program installed
    /// itself stays in place.
    ///
    /// # Errors
    ///
    /// If `RUST_LOG` is not a filter.
    pub fn start(&self, default_filter: &str) -> Result<(), LogError> {
        let filter = match env::var("RUST_LOG") {
            Err(VarError::NotPresent) => default_filter.to_owned(),
            filter => filter.map_err(LogError::Unreadable)?,
        };
        let filter: Targets = filter.parse().map_err(LogError::Invalid)?;
        let writer = (|| &STDOUT).with_max_level(Level::INFO).or_else(|| STDOUT.details());
        let layer = fmt::layer().with_ansi(false).log_internal_errors(false).with_writer(writer);
        let layer = match self.log {
            LogFormat::Text => layer.boxed(),
            LogFormat::Json => layer.json().flatten_event(true).with_span_list(false).boxed(),
        };
        // This fails only if the program has already installed a subscriber, which then stays in
        // place.
        let _ = registry().with(filter).with(layer).try_init();
        Ok(())
    }
}
