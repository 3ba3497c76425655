//! Finds free ports of this machine.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

/// The first unprivileged port. If the system fails to assign a new port, `free_ports` picks one
/// itself, counting up from here.
const FIRST_UNPRIVILEGED_PORT: u16 = 1_024;

/// Returns `count` different ports of `127.0.0.1` that are free, as far as the system knows.
///
/// Keeps a listener open on each port until all ports are found, so that the system does not assign
/// a port twice. If the process runs out of sockets, this closes those listeners and continues.
pub(super) fn free_ports(count: u16) -> BTreeSet<u16> {
    let mut kept = Vec::new();
    let mut ports = BTreeSet::new();
    // Fallback ports. The loop takes one of these if the system fails to assign a port, or assigns
    // a port that is already in `ports`.
    let mut others = FIRST_UNPRIVILEGED_PORT..=u16::MAX;
    while ports.len() < usize::from(count) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok();
        let named = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let named = named.map(|address| address.port()).filter(|port| !ports.contains(port));
        let Some(port) = named.or_else(|| others.find(|port| !ports.contains(port))) else { break };
        match listener {
            Some(listener) => {
                // `reserve` keeps the system from giving the port to another socket. If it fails,
                // use the port anyway, because it will probably stay free.
                let _ = reserve(&listener);
                kept.push(listener);
            }
            None => kept.clear(),
        }
        ports.insert(port);
    }
    ports
}

/// Reserves the listener's port, so that the system does not assign it to another socket after the
/// listener is closed.
///
/// This connects to the listener, and closes the accepted side first, which leaves the port in
/// `TIME_WAIT` for about a minute. Meanwhile, the system does not hand it out as a free port, but a
/// server can still bind it explicitly with `SO_REUSEADDR`.
fn reserve(listener: &TcpListener) -> io::Result<()> {
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (accepted, _) = listener.accept()?;
    drop(accepted);
    drop(client);
    Ok(())
}
