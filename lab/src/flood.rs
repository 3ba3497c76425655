//! Floods a server with connections.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::Result;
use socket2::{Domain, Socket, Type};

/// How many connections a flood keeps open. The server has fewer slots.
const OPEN_CONNECTIONS: usize = 2_000;

/// Connections to one server, at a steady rate.
pub struct Flood {
    /// The address of the server.
    pub target: SocketAddr,
    /// How many connections begin in each second.
    pub per_second: u32,
    /// From how many addresses they come. None of them belongs to a peer.
    pub addresses: u32,
    /// The bytes that each connection sends.
    pub bytes: Vec<u8>,
}

impl Flood {
    /// Runs an action while the flood lasts.
    pub fn during<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        /// Ends the flood even if the action panics.
        struct Stop<'a>(&'a AtomicBool);

        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }

        let is_stopped = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = Stop(&is_stopped);
            scope.spawn(|| self.run(&is_stopped).unwrap());
            action()
        })
    }

    fn run(&self, is_stopped: &AtomicBool) -> io::Result<()> {
        let began = Instant::now();
        let mut open = VecDeque::new();
        let mut number = 0;
        while !is_stopped.load(Ordering::Relaxed) {
            let due = Duration::from_secs(1) * number / self.per_second;
            thread::sleep(due.saturating_sub(began.elapsed()));
            open.push_back(self.connect(number)?);
            if open.len() > OPEN_CONNECTIONS {
                open.pop_front();
            }
            number += 1;
        }
        Ok(())
    }

    fn connect(&self, number: u32) -> io::Result<Socket> {
        let first = Ipv4Addr::new(127, 1, 0, 1).to_bits();
        let source = Ipv4Addr::from_bits(first + number % self.addresses);
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_linger(Some(Duration::ZERO))?;
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        // On loopback, the connection is made at once, or the server's backlog is full. The flood
        // goes on anyway.
        let _ = socket.connect(&self.target.into());
        let _ = socket.send(&self.bytes);
        Ok(socket)
    }
}
