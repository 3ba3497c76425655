//! `--log`: writes the `tracing` events of the library to stderr.

use std::env::{self, VarError};
use std::io;

use anyhow::{Context, Result, anyhow};
use raft_terminal::STDERR;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt, registry};

use crate::args::LogFormat;
use crate::console::has_colors;

/// Starts the log, if `--log` or `RUST_LOG` asks for it.
pub fn start(format: Option<LogFormat>) -> Result<()> {
    let filter = match env::var("RUST_LOG") {
        Ok(filter) if !filter.is_empty() => filter,
        Err(error @ VarError::NotUnicode(_)) => return Err(error).context("cannot read RUST_LOG"),
        _ if format.is_some() => "info".to_owned(),
        _ => return Ok(()),
    };
    let filter: Targets = filter.parse().map_err(|error| {
        anyhow!("RUST_LOG is not a filter, such as raft_cluster=debug: {error}")
    })?;
    // Do not report failures to write the log, because the report would go to the same broken
    // stderr.
    let layer = fmt::layer().with_writer(|| &STDERR).log_internal_errors(false);
    let layer = match format {
        Some(LogFormat::Json) => layer.json().flatten_event(true).with_span_list(false).boxed(),
        Some(LogFormat::Text) | None => layer.with_ansi(has_colors(&io::stderr())).boxed(),
    };
    Ok(registry().with(filter).with(layer).try_init()?)
}
