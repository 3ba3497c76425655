//! Closes the sockets of a server in forked children.
//!
//! A child inherits all sockets. If it kept them, the port would stay in use after the server has died.

use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Once;
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::fs::{Mode, OFlags, RawDir, open};
use rustix::net::{SocketType, getsockname, sockopt};

/// How many servers of this process listen on each port.
static PORTS: [AtomicU8; 1 << 16] = [const { AtomicU8::new(0) }; 1 << 16];

/// While this exists, forked children close a listener and the connections that it has accepted.
pub(crate) struct ClosedInChildren {
    /// The port of the listener. It has none at a path.
    port: Option<u16>,
}

impl ClosedInChildren {
    pub(crate) fn new(endpoint: &str) -> Self {
        install_handler();
        let authority = endpoint.strip_prefix("tcp://");
        let port = authority.and_then(|authority| authority.rsplit(':').next()?.parse().ok());
        if let Some(port) = port {
            servers_at(port).fetch_add(1, Ordering::Relaxed);
        }
        Self { port }
    }
}

impl Drop for ClosedInChildren {
    fn drop(&mut self) {
        if let Some(port) = self.port {
            servers_at(port).fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn servers_at(port: u16) -> &'static AtomicU8 {
    &PORTS[usize::from(port)]
}

#[allow(unsafe_code, reason = "only C has an interface for this")]
fn install_handler() {
    static ONCE: Once = Once::new();
    // SAFETY: the handler is a function of this program. Between `fork` and `exec`, it may only make
    // system calls, and it does nothing else: it neither allocates memory nor takes a lock.
    ONCE.call_once(|| unsafe {
        libc::pthread_atfork(None, None, Some(close_sockets));
    });
}

#[allow(unsafe_code, reason = "threads of the parent own the sockets")]
extern "C" fn close_sockets() {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(folder) = open(c"/proc/self/fd", flags, Mode::empty()) else { return };
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut entries = RawDir::new(folder, &mut buffer);
    while let Some(Ok(entry)) = entries.next() {
        let Ok(name) = entry.file_name().to_str() else { continue };
        let Ok(number) = name.parse::<RawFd>() else { continue };
        // SAFETY: the descriptor is open, and the child has no other thread that could close it.
        let port = tcp_port(unsafe { BorrowedFd::borrow_raw(number) });
        if port.is_some_and(|port| servers_at(port).load(Ordering::Relaxed) > 0) {
            // SAFETY: a socket with the port of a server belongs to libzmq's threads or to the input
            // thread. They exist in the parent only.
            unsafe { rustix::io::close(number) };
        }
    }
}

fn tcp_port(descriptor: BorrowedFd<'_>) -> Option<u16> {
    if sockopt::socket_type(descriptor).ok()? != SocketType::STREAM {
        return None;
    }
    let address = getsockname(descriptor).ok()?;
    SocketAddr::try_from(address).ok().map(|address| address.port())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn only_tcp_sockets_have_a_port() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert_eq!(tcp_port(tcp.as_fd()), Some(tcp.local_addr().unwrap().port()));
        assert_eq!(tcp_port(udp.as_fd()), None);
        assert_eq!(tcp_port(File::open("/").unwrap().as_fd()), None);
    }
}
