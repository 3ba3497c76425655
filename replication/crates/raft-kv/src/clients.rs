//! The sockets and threads of the clients.

use std::io::{self, BufWriter, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use raft_replica::Replica;
use raft_shared::process::Reloadable;
use socket2::{SockRef, TcpKeepalive};

use crate::budget::{Account, Budget};
use crate::connection::Connection;
use crate::login::{Login, PasswordFile};
use crate::output::Output;
use crate::reply::Error;
use crate::resp::Protocol;
use crate::store::Store;

/// TCP sends keepalives to an idle client after this time, so that a dead one frees its place.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// The connected clients.
pub struct Clients {
    replica: Arc<Replica<Store>>,
    passwords: Option<Arc<Reloadable<PasswordFile>>>,
    budget: Arc<Budget>,
    limit: usize,
    /// Becomes `None` when the server stops.
    open: Mutex<Option<Open>>,
    /// Disconnects when the server stops and all connections are closed.
    ended: Receiver<()>,
}

struct Open {
    /// In the order of their arrival.
    clients: Vec<Weak<Client>>,
    running: Sender<()>,
}

struct Client {
    stream: TcpStream,
    login: Login,
}

#[derive(Debug, thiserror::Error)]
#[error("some clients did not receive their last replies")]
pub struct DrainTimedOut;

impl Clients {
    pub fn new(
        replica: Arc<Replica<Store>>,
        passwords: Option<Arc<Reloadable<PasswordFile>>>,
        limit: usize,
    ) -> Self {
        let (running, ended) = bounded(0);
        let open = Mutex::new(Some(Open { clients: Vec::new(), running }));
        Self { replica, passwords, budget: Arc::default(), limit, open, ended }
    }

    /// Serves a client in the background. Disconnects it if there are too many, or if the server
    /// stops.
    pub fn admit(&self, stream: TcpStream) -> io::Result<()> {
        let mut open = self.open.lock();
        let Some(open) = &mut *open else { return Ok(()) };
        open.clients.retain(|client| client.strong_count() > 0);
        if open.clients.len() >= self.limit {
            open.disconnect_oldest_unauthenticated();
        }
        if open.clients.len() >= self.limit {
            return refuse(&stream);
        }

        let login = Login::new(self.passwords.clone());
        let client = Arc::new(Client { stream, login });
        open.clients.push(Arc::downgrade(&client));
        let replica = Arc::clone(&self.replica);
        let budget = Arc::clone(&self.budget);
        let running = open.running.clone();
        let served = Arc::clone(&client);
        let started = thread::Builder::new().spawn(move || {
            // A broken connection concerns only its client, which notices it too.
            let _ = served.serve(&replica, &budget);
            drop(running);
        });
        match started {
            Ok(_) => Ok(()),
            Err(error) => client.refuse_without_thread(&error),
        }
    }

    /// Stops waiting for requests, and blocks until those already received are answered.
    pub fn drain(&self, timeout: Duration) -> Result<(), DrainTimedOut> {
        let open = self.open.lock().take();
        if let Some(open) = open {
            for client in open.clients.iter().filter_map(Weak::upgrade) {
                client.shut_down(Shutdown::Read);
            }
        }
        match self.ended.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => Err(DrainTimedOut),
            _ => Ok(()),
        }
    }
}

impl Open {
    /// Frees a slot, so that idle connections without a password cannot lock out the clients that
    /// know it.
    fn disconnect_oldest_unauthenticated(&mut self) {
        for (position, client) in self.clients.iter().enumerate() {
            let Some(client) = client.upgrade() else { continue };
            if !client.login.is_authenticated() {
                client.shut_down(Shutdown::Both);
                self.clients.remove(position);
                return;
            }
        }
    }
}

impl Client {
    fn serve(&self, replica: &Replica<Store>, budget: &Budget) -> io::Result<()> {
        self.stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
        SockRef::from(&self.stream).set_tcp_keepalive(&keepalive)?;
        let account = Account::new(budget);
        thread::scope(|scope| match Output::start(scope, &self.stream, &account) {
            Ok(output) => Connection::new(replica, &self.login, output).serve(&self.stream),
            Err(error) => self.refuse_without_thread(&error),
        })
    }

    fn refuse_without_thread(&self, error: &io::Error) -> io::Result<()> {
        tracing::warn!(
            "cannot start a thread for a client: {error}; raise the limit of threads, or lower --max-clients"
        );
        refuse(&self.stream)
    }

    fn shut_down(&self, direction: Shutdown) {
        // This fails only if the connection is already closed.
        let _ = self.stream.shutdown(direction);
    }
}

/// Tells a new client that the server cannot take it.
fn refuse(stream: &TcpStream) -> io::Result<()> {
    let mut output = BufWriter::new(stream);
    Protocol::Resp2.encode(&Error::TooManyClients.into(), &mut output)?;
    output.flush()
}
