//! Stands in for an unreliable network: forwards the TCP connections to one server, and cuts them.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result};

use crate::console::warn;
use crate::threads;

/// How many more bytes a connection must carry, once a cut is requested, before it is cut.
/// Handshakes and heartbeats are much smaller, so the cut hits a connection that is busy with
/// messages.
pub const BYTES_BEFORE_CUT: usize = 8 << 10;

/// A TCP proxy in front of one server. Its threads run until the process exits.
pub struct Relay {
    address: SocketAddr,
    cuts: Arc<Cuts>,
}

#[derive(Default)]
struct Cuts {
    is_requested: AtomicBool,
    count: AtomicUsize,
}

impl Relay {
    /// Listens on a free port, and forwards each connection to `server`.
    pub fn start(server: SocketAddr) -> Result<Self> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot listen on 127.0.0.1")?;
        let relay = Self { address: listener.local_addr()?, cuts: Arc::default() };
        let cuts = Arc::clone(&relay.cuts);
        threads::spawn("relay", move || {
            for peer in listener.incoming() {
                // If the server is not running, `continue` closes the peer's connection. The peer
                // treats that as a refused connection, so it notices a crash as quickly as without
                // a relay.
                let (Ok(peer), Ok(server)) = (peer, TcpStream::connect(server)) else { continue };
                if let Err(error) = splice(peer, server, Arc::clone(&cuts)) {
                    warn(format_args!("cannot forward a connection: {error:#}"));
                }
            }
        })?;
        Ok(relay)
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Asks the relay to cut one busy connection: the first that carries [`BYTES_BEFORE_CUT`] bytes
    /// to the server after this call.
    pub fn request_cut(&self) {
        self.cuts.is_requested.store(true, Ordering::SeqCst);
    }

    /// Returns how many connections were cut.
    pub fn cuts(&self) -> usize {
        self.cuts.count.load(Ordering::SeqCst)
    }
}

/// Forwards bytes between `peer` and `server`, with one thread for each direction. When either
/// thread ends, for whatever reason, so does the other.
fn splice(peer: TcpStream, server: TcpStream, cuts: Arc<Cuts>) -> Result<()> {
    peer.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut from_server = server.try_clone()?;
    let mut to_peer = peer.try_clone()?;
    // Errors only mean that the connection has ended, and the peer then makes a new one.
    threads::spawn("to server", move || {
        let _ = forward_until_cut(&peer, &server, &cuts);
        let _ = server.shutdown(Shutdown::Both);
    })?;
    threads::spawn("to peer", move || {
        let _ = io::copy(&mut from_server, &mut to_peer);
        let _ = to_peer.shutdown(Shutdown::Both);
    })?;
    Ok(())
}

/// Copies bytes from `peer` to `server`, until the connection ends or is cut. Once a cut is
/// requested, it happens after `BYTES_BEFORE_CUT` more bytes. A cut discards the bytes that were
/// just read, so data that the peer has already sent is lost.
fn forward_until_cut(mut peer: impl Read, mut server: impl Write, cuts: &Cuts) -> io::Result<()> {
    let mut buffer = [0; 4096];
    let mut since_request = 0;
    loop {
        let length = peer.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        if cuts.is_requested.load(Ordering::SeqCst) {
            since_request += length;
        }
        if since_request >= BYTES_BEFORE_CUT && cuts.is_requested.swap(false, Ordering::SeqCst) {
            cuts.count.fetch_add(1, Ordering::SeqCst);
            return Ok(());
        }
        server.write_all(&buffer[..length])?;
    }
}

#[test]
fn a_requested_cut_loses_bytes_of_one_busy_connection() {
    let cuts = Cuts { is_requested: AtomicBool::new(true), count: AtomicUsize::new(0) };
    let lost_of = |sent: usize| {
        let mut arrived = Vec::new();
        forward_until_cut(&vec![0; sent][..], &mut arrived, &cuts).unwrap();
        sent - arrived.len()
    };
    assert_eq!(lost_of(BYTES_BEFORE_CUT - 1), 0);
    assert_ne!(lost_of(BYTES_BEFORE_CUT), 0);
    assert_eq!(lost_of(BYTES_BEFORE_CUT), 0);
    assert_eq!(cuts.count.into_inner(), 1);
}
