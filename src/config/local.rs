//! Finds free ports of this machine.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

/// The first port that needs no special rights. The search begins here if the system names no free
/// port.
const FIRST: u16 = 1_024;

/// Returns this many different ports of `127.0.0.1` that are free, as far as the system knows.
///
/// Keeps each port open until all are found, so that the system does not name a port twice. If the
/// process runs out of sockets, it closes them and continues.
pub(super) fn free_ports(count: u16) -> BTreeSet<u16> {
    let mut kept = Vec::new();
    let mut ports = BTreeSet::new();
    // These ports are tried if the system names no new one.
    let mut others = FIRST..=u16::MAX;
    while ports.len() < usize::from(count) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok();
        let named = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let named = named.map(|address| address.port()).filter(|port| !ports.contains(port));
        let Some(port) = named.or_else(|| others.find(|port| !ports.contains(port))) else { break };
        match listener {
            Some(listener) => {
                // A port that cannot be reserved is still free, and will probably stay so.
                let _ = reserve(&listener);
                kept.push(listener);
            }
            None => kept.clear(),
        }
        ports.insert(port);
    }
    ports
}

/// Keeps the system from choosing the port of this listener for another socket after it is closed.
///
/// The side that closes a connection first stays in the state `TIME_WAIT` for about a minute.
/// Meanwhile, the system does not choose its port, but a server can still bind it with
/// `SO_REUSEADDR`.
fn reserve(listener: &TcpListener) -> io::Result<()> {
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (accepted, _) = listener.accept()?;
    drop(accepted);
    drop(client);
    Ok(())
}
