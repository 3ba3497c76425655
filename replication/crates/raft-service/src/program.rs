//! The whole `main` of a service.

use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;

use axum::Router;
use clap::Parser;
use raft_replica::Builder;
use raft_shared::process::{BoxError, LogOptions};
#[cfg(feature = "openapi")]
use schemars::JsonSchema;

use crate::error::{Context, Error};
use crate::local::{self, LocalOptions};
#[cfg(feature = "openapi")]
use crate::openapi;
use crate::options::Options;
use crate::pool::log_panics_of_requests;
use crate::server::{Extensions, Server};
use crate::service::Service;
use crate::worker::{Worker, WorkerSpec};

#[derive(Debug, Parser)]
#[command(
    about = "A replicated service with an HTTP API. Start a server with --pid and --config, or try it with --local 3.",
    long_about = None,
    arg_required_else_help = true,
    after_help = "The log goes to stdout. RUST_LOG filters it, and defaults to info, or to error with --local. \
                  RUST_LOG=info,raft_service::requests=debug adds a line for each request.\n\n\
                  An optional `public_url` in the `info` of a server says where clients find it.\n\n\
                  SIGHUP reloads the certificate and the tokens. With --local, it stops the servers.\n\n\
                  Exit status: 0 after SIGTERM or SIGINT, 1 if the server cannot start or continue, 2 for wrong use."
)]
// Create no argument group. clap would name the group after this struct, which would cause a clash
// if the user's struct were also called `Args`.
#[group(skip)]
struct Args<Own: clap::Args> {
    #[command(flatten)]
    server: Option<Options>,
    /// Check the configuration, the certificate and the tokens, and exit. This also works beside a
    /// running server
    #[arg(long, requires = "pid")]
    check_files: bool,
    #[command(flatten)]
    local: Option<LocalOptions>,
    #[command(flatten)]
    log: LogOptions,
    #[command(flatten)]
    own: Own,
}

#[derive(clap::Args)]
struct NoOptions {}

/// Runs a service as a program: it reads the command line, logs to stdout, and serves until SIGTERM
/// or SIGINT.
///
/// `new_state` returns the state before the first command. That must be the same on all servers and
/// at every start. See the [crate's documentation](crate) for an example, and `--help` for the
/// options. [`Program`] adds workers, routes and further options.
///
/// Call it from an ordinary `main`. Under `#[tokio::main]`, it prints an error and exits, because
/// it blocks the thread and has a runtime of its own.
///
/// This installs a panic hook that never waits for a full pipe. A panic that fails only its request
/// goes to the log, and all other panics go to stderr. A program that needs its own hook uses
/// [`Server`].
///
/// The exit code is 0 after a signal, and 1 if the server cannot start or its replica stops. It is
/// 2 for a wrong command line.
pub fn run<S: Service>(new_state: impl Fn() -> S + 'static) -> ExitCode {
    Program::new(new_state).run()
}

/// Builds a program that does everything that [`run`] does, and adds your own workers, routes or
/// options.
///
/// ```no_run
/// use std::process::ExitCode;
///
/// use raft_service::axum::{Router, routing::get};
/// use raft_service::{Program, Worker, clap};
///
/// #[derive(clap::Args)]
/// struct Mail {
///     /// The server that sends the confirmations
///     #[arg(long, default_value = "localhost:25")]
///     relay: String,
/// }
///
/// # fn send_confirmations<S: raft_service::Service>(_: &Worker<S>, _: &str) {}
/// # fn example<Inventory: raft_service::Service + Default>() -> ExitCode {
/// Program::run_with_options(|mail: Mail| {
///     let program = Program::new(Inventory::default)
///         .worker("mail", move |worker| send_confirmations(worker, &mail.relay))
///         .routes(|_server| Router::new().route("/version", get(|| async { "1.2.0" })))
///         .allow_origin("https://shop.example.com");
///     Ok(program)
/// })
/// # }
/// ```
///
/// With `--local`, each of the servers gets the workers and the routes.
#[must_use = "a program does nothing until `run`"]
pub struct Program<S: Service> {
    new_state: Box<dyn Fn() -> S>,
    extensions: Extensions<S>,
}

impl<S: Service> Program<S> {
    /// Creates a program. `new_state` returns the state before the first command, as for [`run`].
    pub fn new(new_state: impl Fn() -> S + 'static) -> Self {
        Self { new_state: Box::new(new_state), extensions: Extensions::default() }
    }

    /// Calls `work` on a thread of each server, for side effects that do not belong in `apply`,
    /// such as sending mail. See [`Worker`] for an example. `name` identifies the thread in
    /// messages.
    ///
    /// If `work` returns, the server continues without it. **If it panics, the server stops** with
    /// the exit code 1.
    pub fn worker(mut self, name: &str, work: impl Fn(&Worker<S>) + Send + Sync + 'static) -> Self {
        self.extensions.workers.push(WorkerSpec { name: name.to_owned(), work: Arc::new(work) });
        self
    }

    /// Serves additional routes, such as a web page, at the address for clients. `routes` is called
    /// once for each server.
    ///
    /// The routes need no token, and their handlers must not block. [`Server::run_with`] lists
    /// their other limits.
    pub fn routes(mut self, routes: impl Fn(&Server<S>) -> Router + Send + Sync + 'static) -> Self {
        self.extensions.routes.push(Box::new(routes));
        self
    }

    /// Sets options of each server's replica, as in
    /// `.replica(|builder| builder.skip_snapshot_check())`.
    ///
    /// The operator's settings take precedence, such as an `election_timeout_ms` in the server's
    /// `info`.
    pub fn replica(
        mut self,
        configure: impl Fn(Builder<S>) -> Builder<S> + Send + Sync + 'static,
    ) -> Self {
        self.extensions.builder_steps.push(Box::new(configure));
        self
    }

    /// Lets web pages of an origin, such as `https://shop.example.com`, call the API through CORS.
    /// They still need a token if the server requires one. The origins of the servers'
    /// `public_url`s are always allowed.
    ///
    /// There are no wildcards, and the program refuses to start if `origin` contains a path or
    /// lacks its scheme.
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.extensions.api.origins.push(origin.into());
        self
    }

    /// Serves an OpenAPI 3.1 document at `/v1/openapi.json`, from which tools generate typed
    /// clients. This needs the feature `openapi`. `title` and `version` describe your API in the
    /// document.
    ///
    /// Commands, responses, queries and answers must derive `JsonSchema`, and their doc comments
    /// become descriptions:
    ///
    /// ```
    /// use raft_service::schemars::{self, JsonSchema};
    ///
    /// #[derive(serde::Serialize, serde::Deserialize, JsonSchema)]
    /// enum Command {
    ///     /// Reserves a seat.
    ///     Book { seat: u32 },
    ///     /// This stays out of the document. Let `may_propose` refuse it too.
    ///     #[schemars(skip)]
    ///     MailSent { seat: u32 },
    /// }
    /// ```
    #[cfg(feature = "openapi")]
    pub fn openapi(mut self, title: &str, version: &str) -> Self
    where
        S::Command: JsonSchema,
        S::Response: JsonSchema,
        S::Query: JsonSchema,
        S::Answer: JsonSchema,
    {
        let types = openapi::Types::of::<S::Command, S::Response, S::Query, S::Answer>();
        self.extensions.api.openapi = Some(openapi::document(title, version, types).into());
        self
    }

    /// Reads the command line, and serves until SIGTERM or SIGINT. Returns the same exit codes as
    /// [`run`].
    pub fn run(self) -> ExitCode {
        main_without_options(self.into_serve())
    }

    /// Parses the command line with the additional options `Own`, and runs the program that `build`
    /// makes from them.
    ///
    /// The options also work with `--local`. Logging is already set up when `build` is called. If
    /// it fails, for example because a file is missing, the program prints the error and exits
    /// with 1.
    pub fn run_with_options<Own: clap::Args>(
        build: impl FnOnce(Own) -> Result<Self, Box<dyn std::error::Error + Send + Sync>>,
    ) -> ExitCode {
        main(|own| Ok(build(own)?.into_serve()))
    }

    fn into_serve(self) -> Serve {
        Box::new(|server, local| self.serve(server, local))
    }

    fn serve(self, server: Option<Options>, local: Option<LocalOptions>) -> Result<(), Error> {
        let Self { new_state, extensions } = self;
        match (server, local) {
            (Some(options), _) => {
                let settings = options.settings()?;
                Server::with_settings(settings, &extensions, new_state())?.serve(&extensions)
            }
            (None, Some(options)) => local::run(&options, new_state, extensions),
            (None, None) => Err(Error::new("pass --pid and --config, or --local")),
        }
    }
}

impl<S: Service> fmt::Debug for Program<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").finish_non_exhaustive()
    }
}

/// Runs a [`Program`] with the options of a server, or with those of a local cluster.
type Serve = Box<dyn FnOnce(Option<Options>, Option<LocalOptions>) -> Result<(), Error>>;

/// Calls `main` for a program that has no options of its own. This function is not generic, so the
/// command-line parser is compiled once in this library instead of in each such program.
fn main_without_options(serve: Serve) -> ExitCode {
    main(|NoOptions {}| Ok(serve))
}

fn main<Own: clap::Args>(build: impl FnOnce(Own) -> Result<Serve, BoxError>) -> ExitCode {
    raft_shared::process::main(|args: Args<Own>| -> Result<(), BoxError> {
        check_outside_runtime()?;
        log_panics_of_requests();
        // With `--local`, log only errors by default. Otherwise the warnings about servers that are
        // still starting would bury the example `curl` commands in the output.
        let filter = if args.local.is_some() { "error" } else { "info" };
        args.log.start(filter).context("cannot start the log")?;
        let serve = build(args.own)?;
        match args.server {
            Some(options) if args.check_files => Ok(options.check_files()?),
            server => Ok(serve(server, args.local)?),
        }
    })
}

/// A server blocks on a runtime of its own, which tokio forbids within another one. Refusing that
/// with `--local` too shows the mistake before the deployment.
fn check_outside_runtime() -> Result<(), Error> {
    if tokio::runtime::Handle::try_current().is_err() {
        return Ok(());
    }
    Err(Error::new(
        "a service blocks its thread, so it cannot run within a tokio runtime: remove \
         `#[tokio::main]`, and create a `Runtime` for your own async code",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_refuses_to_run_within_a_runtime() {
        assert!(check_outside_runtime().is_ok());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let error = runtime.block_on(async { check_outside_runtime() }).unwrap_err();
        assert!(error.to_string().contains("`#[tokio::main]`"), "{error}");
    }

    /// Shares its name with one of this package's structs.
    #[derive(clap::Args)]
    struct Options {
        #[arg(long)]
        relay: String,
    }

    fn is_accepted(line: &str) -> bool {
        Args::<Options>::try_parse_from(["program"].into_iter().chain(line.split(' '))).is_ok()
    }

    #[test]
    fn local_takes_the_programs_own_options_but_not_those_of_a_server() {
        assert!(is_accepted("--relay mail --local 3"));
        assert!(is_accepted("--relay mail --pid 1 --config config.json"));
        assert!(!is_accepted("--local 3"));
        assert!(!is_accepted("--relay mail --pid 1"));
        assert!(!is_accepted("--relay mail --local 3 --tokens tokens"));
    }

    #[test]
    fn only_a_local_cluster_starts_from_a_backup() {
        assert!(is_accepted("--relay mail --local 1 --from backup --before 93"));
        assert!(!is_accepted("--relay mail --local 1 --before 93"));
        assert!(!is_accepted("--relay mail --from backup"));
        assert!(!is_accepted("--relay mail --pid 1 --config config.json --from backup"));
    }
}
