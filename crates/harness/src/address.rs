//! TCP addresses that no other test uses.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process;
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns the host of all [free addresses](free_address). On Linux, each process gets its own.
pub fn loopback_host() -> Ipv4Addr {
    if cfg!(target_os = "linux") {
        let [_, high, middle, low] = process::id().to_be_bytes();
        Ipv4Addr::new(127, 64 | high, middle, low)
    } else {
        Ipv4Addr::LOCALHOST
    }
}

/// Returns an address that stays free until its server starts, and while that server restarts.
pub fn free_address() -> SocketAddr {
    // The system assigns only higher ports by itself.
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    crate::raise_open_file_limit();
    // Another program may hold a port on all addresses.
    for _ in 0..1_000 {
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let address = SocketAddr::from((loopback_host(), port));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
    panic!("no port of {} is free", loopback_host());
}
