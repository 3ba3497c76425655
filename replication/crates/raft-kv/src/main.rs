//! A replicated store of strings for Redis clients.
//!
//! A `connection` decodes `resp` into a `request`. It answers a read from this server's `store`,
//! and proposes a write as a `command`. Each server applies that command to its store, which
//! returns the `reply`. The `output` sends it, within a `budget` of memory that all clients share.

mod budget;
mod clients;
mod command;
mod connection;
mod demo;
mod keyspace;
mod login;
mod output;
mod pattern;
mod reply;
mod request;
mod resp;
mod scan;
mod server;
mod store;
mod transaction;
mod word;

use std::process::ExitCode;

use clap::Parser;
use raft_replica::options::ServerOptions;
use raft_shared::process::LogOptions;

use crate::server::ClientOptions;

/// A replicated store of strings for Redis clients.
///
/// Each server accepts reads and writes. A reply to a write means that a majority of the servers
/// has it on disk.
#[derive(Debug, Parser)]
#[command(
    version,
    arg_required_else_help = true,
    override_usage = "raft-kv --pid <PID> --config <FILE> [OPTIONS]\n       raft-kv --demo",
    after_help = "The log goes to stdout. RUST_LOG filters it, and defaults to info. SIGHUP reloads the passwords.\n\n\
                  Exit status: 0 after SIGTERM or SIGINT, 1 if the server cannot start or continue, 2 for wrong use."
)]
struct Args {
    #[command(flatten)]
    server: Option<ServerOptions>,
    #[command(flatten)]
    clients: ClientOptions,
    #[command(flatten)]
    log: LogOptions,
    /// Check the configuration and the passwords, and exit. This also works beside a running server
    #[arg(long, requires = "pid")]
    check_files: bool,
    /// Start three temporary servers, and kill the leader while a client increments counters
    #[arg(long, exclusive = true)]
    demo: bool,
}

fn main() -> ExitCode {
    raft_shared::process::main(|args: Args| match args.server {
        Some(options) if args.check_files => server::check_files(&options, &args.clients),
        Some(options) => {
            args.log.start("info")?;
            server::run(&options, &args.clients)
        }
        None => demo::run(),
    })
}
