//! The whole `main` of a service.

use std::process::ExitCode;

use clap::Parser;
use raft_process::start_log;

use crate::any_service::AnyService;
use crate::error::{Context, Error};
use crate::local;
use crate::options::Options;
use crate::pool::log_panics_of_requests;
use crate::server::Server;

#[derive(Debug, Parser)]
#[command(
    about = "A replicated service with an HTTP API. Start a server with --pid and --config, or try it with --local 3.",
    long_about = None,
    arg_required_else_help = true,
    after_help = "The log goes to stdout. RUST_LOG filters it, and defaults to info, or to error with --local.\n\n\
                  SIGHUP reloads the certificate and the tokens.\n\n\
                  Exit status: 0 after SIGTERM or SIGINT, 1 if the server cannot start or continue, 2 for wrong use."
)]
struct Args {
    #[command(flatten)]
    server: Option<Options>,
    /// Run N temporary servers on this machine, and print `curl` commands to try
    #[arg(long, value_name = "N", exclusive = true, value_parser = clap::value_parser!(u16).range(1..=9))]
    local: Option<u16>,
}

/// Runs a service as a program: it reads the command line, logs to stdout, and serves until SIGTERM or SIGINT.
///
/// `new_state` returns the state before the first command. That must be the same on all servers and at every start.
/// For a state on disk, it returns an `OnDisk`. The [front page](crate) has an example, and lists the options.
///
/// This replaces the panic hook with one that never waits for a full pipe. A panic that fails only its request goes to
/// the log, and all other panics go to stderr. A program that needs its own hook uses [`Server`].
///
/// The exit code is 0 after a signal, and 1 if the server cannot start or its replica stops. It is 2 for a wrong
/// command line.
pub fn run<S: AnyService>(new_state: impl Fn() -> S) -> ExitCode {
    raft_process::main(|args| serve(args, new_state))
}

fn serve<S: AnyService>(args: Args, new_state: impl Fn() -> S) -> Result<(), Error> {
    log_panics_of_requests();
    match (args.server, args.local) {
        (Some(options), _) => {
            start_log("info").context("cannot start the log")?;
            Server::start(&options, new_state())?.run()
        }
        (None, Some(count)) => {
            // Warnings about servers that have not started yet would hide the commands.
            start_log("error").context("cannot start the log")?;
            local::run(count, new_state)
        }
        (None, None) => Err(Error::new("pass --pid and --config, or --local")),
    }
}
