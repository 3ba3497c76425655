//! The sockets and threads of the clients.

use std::io::{self, BufWriter, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use raft_replica::Replica;
use socket2::{SockRef, TcpKeepalive};

use crate::connection::Connection;
use crate::reply::Error;
use crate::resp::Protocol;
use crate::store::Store;

/// The unsent replies of a client have at most this many chunks of this size.
const MAX_CHUNKS: usize = 1_024;
const CHUNK_BYTES: usize = 32 << 10;

/// A client is disconnected if it leaves its replies unread for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// TCP probes an idle client after this time, so that a dead one frees its place.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// The connected clients.
pub struct Clients {
    replica: Arc<Replica<Store>>,
    limit: usize,
    /// Becomes `None` when the server stops.
    open: Mutex<Option<Open>>,
    /// Disconnects when the server stops and all connections have ended.
    ended: Receiver<()>,
}

struct Open {
    streams: Vec<Weak<TcpStream>>,
    running: Sender<()>,
}

#[derive(Debug, thiserror::Error)]
#[error("some clients have not got their last replies")]
pub struct DrainTimedOut;

impl Clients {
    pub fn new(replica: Arc<Replica<Store>>, limit: usize) -> Self {
        let (running, ended) = bounded(0);
        let open = Mutex::new(Some(Open { streams: Vec::new(), running }));
        Self { replica, limit, open, ended }
    }

    /// Serves a client in the background. Disconnects it if there are too many, or if the server stops.
    pub fn admit(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut open = self.open.lock();
        let Some(Open { streams, running }) = &mut *open else { return Ok(()) };
        streams.retain(|stream| stream.strong_count() > 0);
        if streams.len() >= self.limit {
            return Protocol::Resp2.encode(&Error::TooManyClients.into(), &mut stream);
        }
        let stream = Arc::new(stream);
        let replica = Arc::clone(&self.replica);
        let running = running.clone();
        streams.push(Arc::downgrade(&stream));
        thread::Builder::new().spawn(move || {
            // A broken connection concerns only its client, which notices it too.
            let _ = serve(&stream, &replica);
            drop(running);
        })?;
        Ok(())
    }

    /// Stops waiting for requests, and blocks until those that have arrived are answered.
    pub fn drain(&self, timeout: Duration) -> Result<(), DrainTimedOut> {
        let open = self.open.lock().take();
        if let Some(open) = open {
            for stream in open.streams.iter().filter_map(Weak::upgrade) {
                // This fails only if the connection has ended already.
                let _ = stream.shutdown(Shutdown::Read);
            }
        }
        match self.ended.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => Err(DrainTimedOut),
            _ => Ok(()),
        }
    }
}

fn serve(stream: &TcpStream, replica: &Replica<Store>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    // Many clients send a whole pipeline before they read a reply. So a second thread sends the replies.
    let (queue, chunks) = bounded(MAX_CHUNKS);
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || send(chunks, stream))?;
        let output = BufWriter::with_capacity(CHUNK_BYTES, Queue(queue));
        Connection::new(replica, output).serve(stream)
    })
}

/// Sends all chunks. After an error, it ends the connection, which also wakes the thread that reads.
fn send(chunks: Receiver<Vec<u8>>, mut stream: &TcpStream) -> io::Result<()> {
    for chunk in chunks {
        if stream.write_all(&chunk).is_err() {
            return stream.shutdown(Shutdown::Both);
        }
    }
    Ok(())
}

/// Passes bytes to the sending thread. Blocks while the queue is full.
struct Queue(Sender<Vec<u8>>);

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.send(chunk.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
