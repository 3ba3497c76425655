//! Starts and stops a server.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use crossbeam_channel::{Receiver, bounded, select};
use raft_replica::options::{Addresses, ReplicaSettings, ServerOptions, ServerSettings};
use raft_replica::{Replica, prometheus};
use raft_shared::process::{Reloadable, Reloader};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::clients::Clients;
use crate::login::PasswordFile;
use crate::store::Store;

/// How long a stopping server waits until its clients receive their replies.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a failed `accept`. A lack of file descriptors would otherwise cause a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub struct ClientOptions {
    /// A file with the password that clients must send. Each further line is another valid
    /// password. Changes need no restart
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Accept clients from other machines without a password
    #[arg(long, conflicts_with = "password_file")]
    insecure: bool,
    /// How many clients may be connected. Each takes a file descriptor and two threads
    #[arg(long, value_name = "N", default_value_t = 512)]
    max_clients: usize,
}

/// The content of the files that the options name.
struct Files {
    replica: ReplicaSettings,
    addresses: Addresses,
    passwords: Option<Arc<Reloadable<PasswordFile>>>,
}

fn load_files(server: &ServerOptions, options: &ClientOptions) -> Result<Files> {
    let pid = server.pid;
    let ServerSettings { replica, addresses, other_fields } = server.load()?;
    if let Some(field) = other_fields.first() {
        bail!(
            "the `info` of server {pid} has the unknown field `{field}`; --help lists the valid ones"
        );
    }
    let passwords = options.password_file.clone().map(PasswordFile);
    let passwords = passwords.map(Reloadable::load).transpose()?;
    Ok(Files { replica, addresses, passwords })
}

/// Fails if a start would refuse one of the files. Binds no port, and does not open the data
/// directory.
pub fn check_files(server: &ServerOptions, options: &ClientOptions) -> Result<()> {
    let address = load_files(server, options)?.addresses.clients;
    let resolved = address.to_socket_addrs();
    for bound in resolved.with_context(|| format!("cannot listen for clients at {address}"))? {
        require_protection(&address, bound, options)?;
    }
    Ok(())
}

/// Runs a server until a signal arrives, or until the replica stops by itself.
pub fn run(server: &ServerOptions, options: &ClientOptions) -> Result<()> {
    let pid = server.pid;
    let signal = stop_signal().context("cannot start the thread that handles signals")?;
    let Files { replica, addresses, passwords } = load_files(server, options)?;
    let _reloader = passwords.as_ref().map(follow).transpose()?;
    let listener = listen(&addresses.clients, options)?;
    let replica = Arc::new(start_replica(&replica)?);
    let events = replica.subscribe();
    let _endpoint = match &addresses.metrics {
        Some(address) => {
            let endpoint = prometheus::serve(address, &replica);
            Some(endpoint.with_context(|| format!("cannot serve metrics at {address}"))?)
        }
        None => None,
    };

    let address = listener.local_addr()?;
    let clients = Arc::new(Clients::new(Arc::clone(&replica), passwords, options.max_clients));
    let shared = Arc::clone(&clients);
    let acceptor = thread::Builder::new().spawn(move || accept(&listener, &shared));
    acceptor.context("cannot start a thread")?;
    tracing::info!("server {pid} waits for clients at {address}");
    loop {
        select! {
            recv(signal) -> _ => break,
            recv(events) -> event => if event.is_err() {
                break;
            },
        }
    }

    replica.announce_shutdown();
    if let Err(error) = clients.drain(DRAIN_TIMEOUT) {
        tracing::warn!("{error}");
    }
    let report = replica.shutdown();
    if let Some(failure) = report.failure {
        bail!("server {pid} has stopped: {failure}");
    }
    tracing::info!("server {pid} has stopped");
    Ok(())
}

/// Keeps the passwords up to date with their file, until the reloader is dropped.
fn follow(passwords: &Arc<Reloadable<PasswordFile>>) -> Result<Reloader> {
    let mut watcher = passwords.watcher();
    Reloader::start(move |trigger| watcher.reload(trigger))
        .context("cannot start the thread that reloads the passwords")
}

fn listen(address: &str, options: &ClientOptions) -> Result<TcpListener> {
    let listener = TcpListener::bind(address)
        .with_context(|| format!("cannot listen for clients at {address}"))?;
    require_protection(address, listener.local_addr()?, options)?;
    Ok(listener)
}

fn require_protection(address: &str, bound: SocketAddr, options: &ClientOptions) -> Result<()> {
    // The bound address decides, since the configuration may contain a host name.
    let is_loopback = bound.ip().to_canonical().is_loopback();
    ensure!(
        is_loopback || options.password_file.is_some() || options.insecure,
        "other machines may reach {address}, and clients need no password; \
         add --password-file FILE, or --insecure if you trust the whole network"
    );
    Ok(())
}

fn start_replica(settings: &ReplicaSettings) -> Result<Replica<Store>> {
    let builder = Replica::builder(&settings.config, settings.pid, &settings.directory);
    Ok(settings.configure(builder).start(Store::default())?)
}

/// Returns a channel that disconnects at the first SIGTERM or SIGINT.
fn stop_signal() -> io::Result<Receiver<()>> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let (sender, receiver) = bounded(0);
    thread::Builder::new().spawn(move || {
        signals.forever().next();
        drop(sender);
    })?;
    Ok(receiver)
}

fn accept(listener: &TcpListener, clients: &Clients) {
    for stream in listener.incoming() {
        let admitted = stream.and_then(|stream| clients.admit(stream));
        if let Err(error) = admitted {
            tracing::warn!("cannot accept a client: {error}");
            thread::sleep(ACCEPT_BACKOFF);
        }
    }
}
