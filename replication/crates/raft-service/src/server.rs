//! Starts and stops a server.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use raft_replica::backup::Rehearsal;
use raft_replica::options::ReplicaSettings;
use raft_replica::{Builder, Pid, Replica};
use raft_shared::process::Reloader;

use crate::api::{Api, ApiSettings};
use crate::backend::Backend;
use crate::credentials::Credentials;
use crate::error::{Context, Error};
use crate::frontend::Frontend;
use crate::options::{Options, Settings};
use crate::service::Service;
use crate::worker::{WorkerSpec, Workers};

/// A replica with its HTTP API, for a program with its own `main`.
///
/// Use this if your program installs its own log or panic hook, or has subcommands. Otherwise
/// prefer [`Program`](crate::Program), which also offers `--local`.
///
/// ```no_run
/// use clap::Parser;
/// use raft_service::{Options, Server};
///
/// #[derive(Parser)]
/// enum Subcommand {
///     Serve(Options),
///     Import { file: String },
/// }
///
/// # fn import(_: &str) {}
/// # fn example<Inventory: raft_service::Service + Default>() -> Result<(), raft_service::Error> {
/// match Subcommand::parse() {
///     Subcommand::Serve(options) => Server::start(&options, Inventory::default())?.run()?,
///     Subcommand::Import { file } => import(&file),
/// }
/// # Ok(())
/// # }
/// ```
///
/// The server runs a private async runtime, so use it from an ordinary thread. It logs with
/// `tracing`, and your program installs the subscriber.
#[must_use = "a server answers no request until `run`"]
pub struct Server<S: Service> {
    replica: Arc<Replica<S>>,
    http: HttpServer,
}

/// The part of a [`Server`] that does not depend on the application's types. Since it is not
/// generic, its code is compiled once in this library instead of in each application.
struct HttpServer {
    pid: Pid,
    api: Api,
    frontend: Frontend,
    drain: Duration,
    _reloader: Reloader,
}

/// The parts that a [`Program`](crate::Program) adds to each of its servers.
pub(crate) struct Extensions<S: Service> {
    pub workers: Vec<WorkerSpec<S>>,
    pub routes: Vec<Box<Routes<S>>>,
    pub builder_steps: Vec<Box<BuilderStep<S>>>,
    pub api: ApiSettings,
}

type Routes<S> = dyn Fn(&Server<S>) -> Router + Send + Sync;
type BuilderStep<S> = dyn Fn(Builder<S>) -> Builder<S> + Send + Sync;

impl<S: Service> Server<S> {
    /// Binds the address for clients, and starts the replica. `state` is the state before the first
    /// command.
    ///
    /// From now on, the process catches SIGTERM and SIGINT, and SIGHUP reloads the certificate and
    /// the tokens. This also raises its soft limit of open files, if the connections need that.
    ///
    /// # Errors
    ///
    /// Fails if a file or an address is unusable, or if the replica cannot start. It also fails if
    /// other machines can reach an address that is not protected by TLS and tokens, or by keys,
    /// unless `--insecure` or `--insecure-peers` allows that.
    pub fn start(options: &Options, state: S) -> Result<Self, Error> {
        raft_terminal::survive_sighup().context("cannot handle SIGHUP")?;
        Self::with_settings(options.settings()?, &Extensions::default(), state)
    }

    pub(crate) fn with_settings(
        settings: Settings,
        extensions: &Extensions<S>,
        state: S,
    ) -> Result<Self, Error> {
        let Settings { replica: own, http, rehearsal } = settings;
        let credentials = Credentials::new(http.certificate.as_ref(), &http.access);
        let frontend = Frontend::new(http.socket, http.certificate, http.monitoring_socket)?;
        let replica = Arc::new(start_replica(&own, rehearsal.as_ref(), extensions, state)?);
        let api = Api::start(Arc::clone(&replica) as _, &own.config, http.access, &extensions.api)?;
        let reloader = credentials.follow(api.metrics().clone())?;
        let http =
            HttpServer { pid: own.pid, api, frontend, drain: http.drain, _reloader: reloader };
        Ok(Self { replica, http })
    }

    pub(crate) fn stop_at_hangup(&mut self) -> Result<(), Error> {
        self.http.frontend.stop_at_hangup()
    }

    /// Returns the replica. Its [`shutdown`](Replica::shutdown) also ends [`run`](Self::run).
    pub fn replica(&self) -> &Arc<Replica<S>> {
        &self.replica
    }

    /// Returns where the server listens for clients, such as `http://127.0.0.1:8081`.
    pub fn url(&self) -> String {
        self.http.frontend.url()
    }

    /// Returns the `public_url` of each server that lists one, for example to tell a web page where
    /// it can fail over.
    pub fn public_urls(&self) -> Vec<String> {
        self.http.api.public_urls()
    }

    /// Serves clients until SIGINT, or until the [drain](Options::drain) after SIGTERM is over.
    /// Then it answers the requests that it already received, ends the watches, hands over the
    /// leadership, and stops the replica.
    ///
    /// # Errors
    ///
    /// If the replica stops by itself. Let the process exit, and let a supervisor restart it.
    ///
    /// # Panics
    ///
    /// Panics in async code, such as under `#[tokio::main]`. Call it from an ordinary thread.
    pub fn run(self) -> Result<(), Error> {
        self.serve(&Extensions::default())
    }

    /// Works like [`run`](Self::run), and serves further routes at the same address.
    ///
    /// These routes get TLS and the connection limits, but no CORS, and no check of tokens or of
    /// the `Host` header. Their handlers run on the async runtime, and must not block.
    ///
    /// The routes are meant for plain requests and responses. WebSockets do not work, and a server
    /// that has reached its connection limit may close a streaming response as if it were an idle
    /// connection. The path `/` is left to your routes, so point the health checks of load
    /// balancers at `/ready`.
    ///
    /// # Errors
    ///
    /// As for `run`.
    ///
    /// # Panics
    ///
    /// Panics if a route uses a path of the [API](Api::router).
    pub fn run_with(self, routes: Router) -> Result<(), Error> {
        let router = self.http.router(vec![routes]);
        self.http.serve(&*self.replica, &Workers::default(), router)
    }

    /// Starts the workers in `extensions`, and then serves the API and the additional routes until
    /// the server stops.
    pub(crate) fn serve(self, extensions: &Extensions<S>) -> Result<(), Error> {
        let routes = extensions.routes.iter().map(|routes| routes(&self)).collect();
        let router = self.http.router(routes);
        let workers = Workers::default();
        for spec in &extensions.workers {
            let replica = Arc::clone(&self.replica);
            if let Err(error) = workers.start(spec, self.http.pid, replica, self.http.api.leader())
            {
                // Stop explicitly. The workers that have already started hold references to the
                // replica, so just returning would leave the replica running.
                workers.stop.request();
                self.replica.shutdown();
                return Err(error);
            }
        }
        self.http.serve(&*self.replica, &workers, router)
    }
}

impl HttpServer {
    /// Merges the application's own routes with those of the API.
    fn router(&self, own_routes: Vec<Router>) -> Router {
        let own_routes = own_routes.into_iter().reduce(Router::merge);
        let routes = own_routes.unwrap_or_else(|| self.api.remaining_routes());
        self.api.router().merge(routes)
    }

    /// Serves clients, and then stops the replica.
    fn serve(self, replica: &dyn Backend, workers: &Workers, router: Router) -> Result<(), Error> {
        let pid = self.pid;
        tracing::info!("server {pid} waits for clients at {}", self.frontend.url());
        self.frontend.serve(&self.api, router, workers, self.drain);
        if let Some(failure) = replica.shutdown().failure {
            return Err(Error::new(format!("server {pid} has stopped: {failure}")));
        }
        if let Some(name) = workers.panicked() {
            let message = format!("server {pid} has stopped: its worker `{name}` has panicked");
            return Err(Error::new(message));
        }
        tracing::info!("server {pid} has stopped");
        Ok(())
    }
}

impl<S: Service> Default for Extensions<S> {
    fn default() -> Self {
        Self {
            workers: Vec::new(),
            routes: Vec::new(),
            builder_steps: Vec::new(),
            api: ApiSettings::default(),
        }
    }
}

impl<S: Service> fmt::Debug for Server<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("pid", &self.http.pid).finish_non_exhaustive()
    }
}

pub(crate) fn start_replica<S: Service>(
    settings: &ReplicaSettings,
    rehearsal: Option<&Rehearsal>,
    extensions: &Extensions<S>,
    state: S,
) -> Result<Replica<S>, Error> {
    let pid = settings.pid;
    let mut builder = Replica::builder(&settings.config, pid, &settings.directory);
    for configure in &extensions.builder_steps {
        builder = configure(builder);
    }
    builder = settings.configure(builder);
    if let Some(rehearsal) = rehearsal {
        builder = builder.rehearsal(rehearsal);
    }
    builder.start(state).context(format_args!("cannot start server {pid}"))
}
