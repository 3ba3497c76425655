//! The socket file in a data directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::storage::{Directory, Files};

const NAME: &str = "admin.sock";
const BACKLOG: i32 = 128;

/// A listening socket that never blocks. Dropping it removes its file.
#[derive(Debug)]
pub(super) struct SocketFile {
    pub listener: UnixListener,
    /// Keeps the data directory locked, so that the socket file that `drop` removes cannot belong
    /// to another process.
    directory: Directory,
}

impl SocketFile {
    pub(super) fn bind(directory: Directory) -> io::Result<Self> {
        // A killed process leaves its file behind.
        match directory.remove(NAME) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        with_address(&directory.path(""), |address| socket.bind(address))?;
        // Restrict the permissions before calling `listen`. No client can connect until then, so a
        // permissive umask opens no window.
        fs::set_permissions(directory.path(NAME), Permissions::from_mode(0o600))?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        Ok(Self { listener: OwnedFd::from(socket).into(), directory })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore an error. A leftover socket file refuses all connections, and the next process
        // replaces it.
        let _ = self.directory.remove(NAME);
    }
}

/// Connects to the server of a data directory. The timeout also applies to each read and write.
pub(super) fn connect(directory: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    with_address(directory, |address| socket.connect(address))?;
    Ok(OwnedFd::from(socket).into())
}

/// Calls `act` with the address of the socket in `directory`. The path of a Unix socket is limited
/// to about 100 bytes, so on Linux, a longer one is reached through a file descriptor of the
/// directory, under `/proc/self/fd`.
fn with_address(directory: &Path, act: impl FnOnce(&SockAddr) -> io::Result<()>) -> io::Result<()> {
    match SockAddr::unix(directory.join(NAME)) {
        Err(_) if cfg!(target_os = "linux") => {
            let directory = File::open(directory)?;
            act(&SockAddr::unix(format!("/proc/self/fd/{}/{NAME}", directory.as_raw_fd()))?)
        }
        address => act(&address?),
    }
}
