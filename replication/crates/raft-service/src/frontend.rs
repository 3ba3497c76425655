//! Runs a server's HTTP listeners and signal handlers on a tokio runtime that belongs to that
//! server.

use std::net::TcpListener;
use std::num::NonZero;
use std::thread;
use std::time::Duration;

use axum::Router;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{self, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::Api;
use crate::error::{Context, Error};
use crate::listener::{Certificate, Listener};
use crate::stop::Stop;
use crate::worker::Workers;

/// How many clients may be connected. This exceeds the maximum number of watchers, so that other
/// clients can still connect.
const MAX_CONNECTIONS: u32 = 11_264;
const MAX_MONITORING_CONNECTIONS: u32 = 64;

/// The number of file descriptors that client connections may not use, so that enough remain for
/// the replica and for the monitoring listener.
const RESERVED_FILES: u32 = 512;

/// How long a stopping server waits for its workers to return, for pending requests to finish, and
/// for clients to read their responses. Together with the default `--drain` of 5 s, this stays
/// below the 30 s after which Kubernetes, or systemd with the unit file from `raftctl`, kills the
/// process.
const FINISH_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Frontend {
    clients: Listener,
    monitoring: Option<Listener>,
    terminate: Signal,
    interrupt: Signal,
    /// Receives SIGHUP if that signal should stop the server, which is only the case with
    /// `--local`.
    hangup: Option<Signal>,
    runtime: Runtime,
}

impl Frontend {
    /// Starts the runtime, and installs the handlers for SIGTERM and SIGINT.
    pub(crate) fn new(
        socket: TcpListener,
        certificate: Option<Certificate>,
        monitoring_socket: Option<TcpListener>,
    ) -> Result<Self, Error> {
        // Use only about half of the cores for HTTP, because the replica and the user's code need
        // the rest.
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(cores.div_ceil(2).min(8))
            .thread_name("service-http")
            .enable_all()
            .build()
            .context("cannot start the threads for HTTP")?;
        let context = runtime.enter();
        let mut clients = Listener::new(socket, connection_limit())?;
        if let Some(certificate) = certificate {
            clients.encrypt(certificate)?;
        }
        let monitoring = monitoring_socket
            .map(|socket| Listener::new(socket, MAX_MONITORING_CONNECTIONS))
            .transpose()?;
        let terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
        let interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
        drop(context);
        Ok(Self { clients, monitoring, terminate, interrupt, hangup: None, runtime })
    }

    /// Treats SIGHUP like SIGINT, so that the server stops when its terminal is closed.
    pub(crate) fn stop_at_hangup(&mut self) -> Result<(), Error> {
        let _context = self.runtime.enter();
        self.hangup = Some(signal(SignalKind::hangup()).context("cannot handle SIGHUP")?);
        Ok(())
    }

    pub(crate) fn url(&self) -> String {
        self.clients.url()
    }

    /// Serves clients until a signal arrives, the replica stops, or a worker panics. After SIGTERM,
    /// the server keeps serving for the duration of `drain`.
    ///
    /// Before it returns, this function waits up to `FINISH_TIMEOUT` for pending requests and for
    /// the workers.
    pub(crate) fn serve(mut self, api: &Api, router: Router, workers: &Workers, drain: Duration) {
        self.runtime.block_on(async {
            let stop = Stop::default();
            let mut listeners = JoinSet::new();
            listeners.spawn(self.clients.serve(router, api.metrics().clone(), stop.clone()));
            if let Some(monitoring) = self.monitoring {
                tracing::info!(
                    "the health checks and the metrics are also at {}",
                    monitoring.url()
                );
                let router = api.monitoring_router();
                listeners.spawn(monitoring.serve(router, api.metrics().clone(), stop.clone()));
            }
            let drained = async {
                self.terminate.recv().await;
                // Load balancers keep sending requests until they learn that this server stops.
                api.drain();
                tracing::info!("the server drains its clients for {drain:?}, and then stops");
                // A second SIGTERM must not end the drain, because `timeout` sends two at once.
                sleep(drain).await;
            };
            let hangup = async { self.hangup.as_mut()?.recv().await };
            tokio::select! {
                () = drained => {}
                Some(()) = hangup => {}
                _ = self.interrupt.recv() => {}
                () = api.replica_stopped() => {}
                () = workers.stop.requested() => {}
            }
            api.stop();
            workers.stop.request();
            stop.request();
            let deadline = Instant::now() + FINISH_TIMEOUT;
            if timeout_at(deadline, listeners.join_all()).await.is_err() {
                tracing::warn!("the server closes the connections of clients that are too slow");
            }
            if timeout_at(deadline, workers.finished()).await.is_err() {
                tracing::warn!("the server stops although one of its workers has not returned");
            }
        });
        // Do not wait for the runtime's threads, because a user-defined route may still be running
        // a blocking task.
        self.runtime.shutdown_background();
    }
}

/// Raises the soft limit of open files to what `MAX_CONNECTIONS` requires, as far as the hard limit
/// allows. Returns the number of client connections that fit within the resulting limit.
fn connection_limit() -> u32 {
    let needed = u64::from(MAX_CONNECTIONS + RESERVED_FILES);
    let limit = getrlimit(Resource::Nofile);
    let mut files = limit.current.unwrap_or(u64::MAX);
    if files < needed {
        let raised = limit.maximum.unwrap_or(u64::MAX).min(needed);
        if setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..limit }).is_ok() {
            files = raised;
        }
    }
    let files = u32::try_from(files).unwrap_or(u32::MAX);
    let connections = (files - RESERVED_FILES.min(files / 2)).min(MAX_CONNECTIONS);
    if connections < MAX_CONNECTIONS {
        tracing::warn!(
            "the limit of {files} open files allows only {connections} clients; raise it to {needed}"
        );
    }
    connections
}
