//! An output that nothing reads.

use std::io::{ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

/// A full socket, like that of a log collector that hangs. Each write to it blocks until this is
/// dropped.
pub struct BlockedOutput {
    writer: UnixStream,
    _reader: UnixStream,
}

impl BlockedOutput {
    /// Creates a socket, and fills it.
    pub fn fill() -> Self {
        let (mut writer, reader) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        let full = loop {
            if let Err(error) = writer.write(b"x") {
                break error;
            }
        };
        assert_eq!(full.kind(), ErrorKind::WouldBlock);
        writer.set_nonblocking(false).unwrap();
        Self { writer, _reader: reader }
    }

    /// Returns the socket as the stdout or the stderr of a command.
    pub fn stdio(&self) -> Stdio {
        OwnedFd::from(self.writer.try_clone().unwrap()).into()
    }
}
