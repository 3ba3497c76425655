//! `node` runs one server of a cluster, or all of them, and prints the messages that arrive.
//!
//! The module [`server`] implements `--pid`, which runs one server. [`supervisor`] implements
//! `--all`, and [`demo`] implements `--demo`. These two run each server in a [`child`] process, by
//! starting this program again with `--pid`.

mod args;
mod child;
mod command;
mod console;
mod demo;
mod input;
mod log;
mod server;
mod signals;
mod supervisor;
mod threads;

use std::io::ErrorKind;
use std::process::ExitCode;

use anyhow::{Context, Result};
use raft_cluster::ConfigError;
use raft_keygen::{NextStep, OutputError};
use raft_terminal::STDERR;

use crate::args::{Args, Mode};
use crate::console::{Exit, warn};
use crate::signals::HangupCatcher;

fn main() -> ExitCode {
    let exit = match Args::from_command_line() {
        Ok(args) => run(&args).unwrap_or_else(|error| {
            warn(format_args!("{error:#}"));
            if lacks_configuration(&error) {
                warn("name a configuration with --config FILE, or try --demo, which needs none");
            }
            if error.is::<OutputError>() { Exit::Incomplete } else { Exit::CannotStart }
        }),
        Err(error) if error.use_stderr() => {
            warn(error.to_string().trim_prefix("error: ").trim_end());
            Exit::CannotStart
        }
        Err(help) => help.print().map_or(Exit::Incomplete, |()| Exit::Success),
    };
    STDERR.drain();
    ExitCode::from(exit as u8)
}

fn run(args: &Args) -> Result<Exit> {
    let hangups = HangupCatcher::new().context("cannot handle SIGHUP")?;
    STDERR.start().context("cannot start a thread")?;
    raft_terminal::print_panics();
    log::start(args.log)?;
    match args.mode() {
        Mode::Server(pid) => server::run(args, pid, hangups),
        Mode::All => supervisor::run(args, hangups),
        Mode::Demo => demo::run(hangups),
        Mode::Keygen(keygen) => {
            raft_keygen::run(keygen, &raft_keygen::this_program(), key_advice)?;
            Ok(Exit::Success)
        }
    }
}

fn lacks_configuration(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().and_then(ConfigError::io_error_kind);
    kind == Some(ErrorKind::NotFound)
}

/// Returns the next steps of "Rotating a key" in `docs/reconfiguring.md`.
fn key_advice(step: NextStep) -> String {
    match step {
        NextStep::Switch { pid, install, retire, .. } => format!(
            "1. Copy the configuration to every server, and reload. Wait until each confirms \
                \"changed {pid}\".\n\
             2. If the server reads its key through a group, first set the new file's owner to \
                root, its group to that group, and its mode to 640. {install}\n\
             3. Reload server {pid}. Wait until it confirms \"changed {pid}\" a second time.\n\
             4. Run `{retire}`.\n\
             See docs/reconfiguring.md."
        ),
        NextStep::Revoke { pid, .. } => format!(
            "1. Copy the configuration to every server, and reload. Wait until each confirms \
                \"changed {pid}\" again: an earlier line does not count. Only then does it reject \
                the old key.\n\
             2. Delete all copies of the old secret key."
        ),
    }
}
