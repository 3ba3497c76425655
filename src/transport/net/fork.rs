//! Releases the sockets of a server in forked children.
//!
//! A forked child inherits all sockets of its parent. If the child kept the server's sockets, the port would stay in
//! use after the server dies.
//!
//! We cannot keep a list of the descriptors to release, because libzmq accepts connections on a thread of its own.
//! Instead, the child goes through all its descriptors, and picks the TCP sockets whose local address is one at which a
//! server listens. The address identifies the server's sockets, because the kernel lets no other TCP socket bind to it
//! while the server listens.
//!
//! The child does not close such a descriptor, but redirects it to a directory. The descriptor therefore stays valid
//! for whichever value owns it.

use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::{Mutex, Once, PoisonError};

use rustix::fs::{Mode, OFlags, RawDir, open};
use rustix::net::{getsockname, ipproto, sockopt};

/// The addresses at which the servers of this process listen.
static LISTENERS: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// A guard for one listening socket. While the guard exists, forked children release that socket and the connections
/// that were accepted on it. This applies only to a TCP socket: children keep a Unix socket.
///
/// Drop the guard before closing the listener. Once the listener is closed, the application may bind a socket of its
/// own to the address, and children must keep that socket.
pub(crate) struct ClosedInChildren {
    /// `None` for a Unix socket.
    address: Option<SocketAddr>,
}

impl ClosedInChildren {
    /// Registers a socket that is already listening.
    pub(crate) fn new(listener: impl AsFd) -> Self {
        install_handler();
        let address = tcp_address(listener.as_fd());
        if let Some(address) = address {
            LISTENERS.lock().unwrap_or_else(PoisonError::into_inner).push(address);
        }
        Self { address }
    }
}

impl Drop for ClosedInChildren {
    fn drop(&mut self) {
        let mut listeners = LISTENERS.lock().unwrap_or_else(PoisonError::into_inner);
        listeners.retain(|address| Some(*address) != self.address);
    }
}

#[allow(unsafe_code, reason = "only C has an interface for this")]
fn install_handler() {
    static ONCE: Once = Once::new();
    // SAFETY: the handler is a function of this program. A handler that runs between `fork` and `exec` must never wait
    // for another thread. This one does not: it allocates no memory, and it takes its lock with `try_lock`.
    ONCE.call_once(|| unsafe {
        libc::pthread_atfork(None, None, Some(release_sockets));
    });
}

#[allow(unsafe_code, reason = "threads of the parent own the sockets")]
extern "C" fn release_sockets() {
    // The lock is taken if another thread was starting or stopping a server at the instant of the fork. That thread
    // does not exist in the child and would never unlock, so give up and keep all sockets.
    let Ok(listeners) = LISTENERS.try_lock() else { return };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(folder) = open(c"/proc/self/fd", flags, Mode::empty()) else { return };
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut entries = RawDir::new(&folder, &mut buffer);
    while let Some(Ok(entry)) = entries.next() {
        let Ok(name) = entry.file_name().to_str() else { continue };
        let Ok(number) = name.parse::<RawFd>() else { continue };
        // SAFETY: the descriptor is open, and the child has no other thread that could close it.
        let Some(local) = tcp_address(unsafe { BorrowedFd::borrow_raw(number) }) else { continue };
        if listeners.iter().any(|listener| covers(*listener, local)) {
            // SAFETY: the descriptor stays open, so its number cannot be reused for another file. After this call the
            // descriptor refers to a directory, so every socket operation on it fails.
            unsafe { libc::dup3(folder.as_raw_fd(), number, libc::O_CLOEXEC) };
        }
    }
}

/// Returns the local address of a TCP socket, or `None` for any other descriptor. An IPv4-mapped address, such as
/// `::ffff:10.0.0.1`, is converted to plain IPv4.
fn tcp_address(descriptor: BorrowedFd<'_>) -> Option<SocketAddr> {
    if sockopt::socket_protocol(descriptor) != Ok(Some(ipproto::TCP)) {
        return None;
    }
    let mut address = SocketAddr::try_from(getsockname(descriptor).ok()?).ok()?;
    address.set_ip(address.ip().to_canonical());
    Some(address)
}

/// Returns whether connections to the address `local` are accepted by a socket that listens at `listener`, which may be
/// a wildcard address.
fn covers(listener: SocketAddr, local: SocketAddr) -> bool {
    let has_same_port = listener.port() == local.port();
    match listener.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => has_same_port && local.is_ipv4(),
        // Both transports configure a listener at `[::]` to accept IPv4 connections too.
        IpAddr::V6(ip) if ip.is_unspecified() => has_same_port,
        _ => listener == local,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use rustix::io::Errno;

    use super::*;

    /// Returns whether a forked child still holds this socket. The child exits before it runs a program.
    #[allow(unsafe_code, reason = "only `pre_exec` runs code in a forked child")]
    fn is_kept_in_child(socket: impl AsFd) -> bool {
        let socket = socket.as_fd().try_clone_to_owned().unwrap();
        // The error carries the result to the parent.
        let check = move || Err(getsockname(&socket).err().unwrap_or(Errno::ISCONN).into());
        let mut command = Command::new("true");
        // SAFETY: the closure only makes a system call.
        let error = unsafe { command.pre_exec(check) }.status().unwrap_err();
        match Errno::from_io_error(&error) {
            Some(Errno::ISCONN) => true,
            Some(Errno::NOTSOCK) => false,
            _ => panic!("the descriptor is no longer valid: {error}"),
        }
    }

    /// A child keeps all sockets if it is forked while another test starts a server, so this tries again.
    fn is_released_in_child(socket: impl AsFd) -> bool {
        (0..10).any(|_| !is_kept_in_child(&socket))
    }

    #[test]
    fn a_child_releases_the_sockets_of_a_server_and_keeps_others_with_the_same_port() {
        let listener = TcpListener::bind("127.0.0.77:0").unwrap();
        let address = listener.local_addr().unwrap();
        let registration = ClosedInChildren::new(&listener);
        let client = TcpStream::connect(address).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let other_address = TcpListener::bind(("127.0.0.78", address.port())).unwrap();
        let other_protocol = UdpSocket::bind(address).unwrap();

        assert!(is_released_in_child(&listener));
        assert!(is_released_in_child(&accepted));
        assert!(is_kept_in_child(&client));
        assert!(is_kept_in_child(&other_address));
        assert!(is_kept_in_child(&other_protocol));
        drop(registration);
        assert!(is_kept_in_child(&listener));
    }

    #[test]
    fn a_wildcard_covers_the_addresses_of_its_port() {
        for (listener, local, expected) in [
            ("0.0.0.0:4001", "10.0.0.1:4001", true),
            ("0.0.0.0:4001", "10.0.0.1:4002", false),
            ("0.0.0.0:4001", "[fd00::1]:4001", false),
            ("[::]:4001", "[fd00::1]:4001", true),
            ("[::]:4001", "10.0.0.1:4001", true),
            ("[::]:4001", "[fd00::1]:4002", false),
        ] {
            let is_covered = covers(listener.parse().unwrap(), local.parse().unwrap());
            assert_eq!(is_covered, expected, "{listener} and {local}");
        }
    }
}
