//! The client of the admin socket.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use raft_cluster::Pid;
use serde::de::DeserializeOwned;

use super::list::ServerList;
use super::protocol::{Operation, Request, ResponseLine, receive, send};
use super::socket::connect;
use crate::backup::BackupInfo;
use crate::engine::ReconfigureUntil;
use crate::position::LogPosition;
use crate::status::{ClusterStatus, Plan, Status};

/// How much longer the client waits than the server, so that it receives the server's more specific
/// error.
const GRACE: Duration = Duration::from_secs(3);

/// How long the client waits for the next data of a backup. The limit is generous because
/// the server may have to search its old log segments before it can continue a base.
const DATA_TIMEOUT: Duration = Duration::from_secs(3_600);
const BUFFER_BYTES: usize = 256 << 10;

/// Operates the server that runs in a data directory. Each call makes a connection of its own.
///
/// The methods work like those of [`Replica`](crate::Replica). [`AdminError`] lists the errors of
/// all of them.
#[derive(Clone, Debug)]
pub struct Client {
    directory: PathBuf,
    timeout: Duration,
}

/// Why a call of a [`Client`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// No server listens in this directory.
    #[error("no server runs in {}", .0.display())]
    NotRunning(PathBuf),
    /// This user may not connect to the server in this directory.
    #[error("permission denied for the server in {}; run this as the user of the server", .0.display())]
    PermissionDenied(PathBuf),
    /// The server sent nothing in time. The operation may still take effect.
    #[error("the server does not answer; its process may be suspended, or its disk may hang")]
    TimedOut,
    /// The connection failed. The operation may still take effect.
    #[error("the connection with the server has failed")]
    Connection(#[source] io::Error),
    /// The operation failed on the server, or a check such as `ready` was negative. The text gives
    /// the reason.
    #[error("{0}")]
    Failed(String),
    /// The backup could not be written to the given writer.
    #[error("cannot write the backup")]
    Write(#[source] io::Error),
    /// The earlier backup that the new one should continue (the base) could not be read.
    #[error("cannot read the base backup")]
    ReadBase(#[source] io::Error),
}

#[expect(clippy::missing_errors_doc, reason = "the type documents the errors of all methods")]
impl Client {
    /// Returns a client for the server in a data directory, without connecting.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), timeout: Duration::from_secs(10) }
    }

    /// Sets how long the server waits for the cluster. The default is 10 s, and the server allows
    /// at most one hour.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the state of the server.
    pub fn status(&self) -> Result<Status, AdminError> {
        self.call(Operation::Status)
    }

    /// Returns the state of all servers.
    pub fn cluster_status(&self) -> Result<ClusterStatus, AdminError> {
        self.call(Operation::ClusterStatus)
    }

    /// Checks that the server is up to date, reports no problem, and has the role that the
    /// configuration gives it.
    pub fn ready(&self) -> Result<(), AdminError> {
        self.call(Operation::Ready)
    }

    /// Checks that the cluster keeps working without the server: a quorum of the voters stays
    /// healthy and connected, and has enough free space for the commands that the cluster accepts
    /// now. See [`Replica::can_stop`](crate::Replica::can_stop).
    pub fn can_stop(&self) -> Result<(), AdminError> {
        self.call(Operation::CanStop)
    }

    /// Makes a server the leader.
    pub fn transfer_leadership(&self, to: Pid) -> Result<(), AdminError> {
        self.call(Operation::TransferLeadership(to))
    }

    /// Returns the steps that [`reconfigure`](Self::reconfigure) would take.
    pub fn plan(&self, config: &str) -> Result<Plan, AdminError> {
        self.call(Operation::Plan(config.to_owned()))
    }

    /// Changes the members to the servers listed in `config`, which is the text of a configuration
    /// file.
    pub fn reconfigure(&self, config: &str) -> Result<(), AdminError> {
        self.call(Operation::Reconfigure(config.to_owned()))
    }

    /// Returns the servers that the cluster lists, with every change that was committed before this
    /// call.
    pub fn server_list(&self) -> Result<ServerList, AdminError> {
        self.call(Operation::ServerList)
    }

    /// Works like [`reconfigure`](Self::reconfigure), but only if the cluster still lists the
    /// servers of `base`.
    ///
    /// This is a compare-and-swap, so it never undoes a change that came after
    /// [`server_list`](Self::server_list). It also succeeds if the cluster already uses the new
    /// list, so you can repeat it after a timeout.
    pub fn reconfigure_from(
        &self,
        base: &ServerList,
        config: &str,
        until: ReconfigureUntil,
    ) -> Result<(), AdminError> {
        let operation =
            Operation::ReconfigureFrom { base: base.clone(), config: config.to_owned(), until };
        self.call(operation)
    }

    /// Makes the server write a snapshot. Returns the position of its last entry.
    pub fn snapshot(&self) -> Result<LogPosition, AdminError> {
        self.call(Operation::Snapshot)
    }

    /// Writes a backup with every command that was answered before this call.
    pub fn backup(&self, mut to: impl Write) -> Result<BackupInfo, AdminError> {
        let info = self.exchange(Operation::Backup, io::empty(), &mut to)?;
        to.flush().map_err(AdminError::Write)?;
        Ok(info)
    }

    /// Like [`backup`](Self::backup), but continues an earlier backup, as
    /// [`from_directory_with_base`](crate::backup::from_directory_with_base) describes.
    ///
    /// If the server is [not running](AdminError::NotRunning), this has read nothing from `base`.
    pub fn backup_with_base(
        &self,
        base: impl Read,
        mut to: impl Write,
    ) -> Result<BackupInfo, AdminError> {
        let info = self.exchange(Operation::BackupWithBase, base, &mut to)?;
        to.flush().map_err(AdminError::Write)?;
        Ok(info)
    }

    fn call<T: DeserializeOwned>(&self, operation: Operation) -> Result<T, AdminError> {
        self.exchange(operation, io::empty(), io::sink())
    }

    /// Runs an operation on the server. If the server asks for an earlier backup, it is read from
    /// `base`, and any data that the server streams back is written to `data`.
    fn exchange<T: DeserializeOwned>(
        &self,
        operation: Operation,
        mut base: impl Read,
        mut data: impl Write,
    ) -> Result<T, AdminError> {
        let stream = connect(&self.directory, self.timeout.saturating_add(GRACE));
        let stream = stream.map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                AdminError::NotRunning(self.directory.clone())
            }
            ErrorKind::PermissionDenied => AdminError::PermissionDenied(self.directory.clone()),
            _ => connection_error(error),
        })?;
        send(&stream, &Request { operation, timeout: self.timeout }).map_err(connection_error)?;
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, stream);
        loop {
            match receive(&mut reader).map_err(connection_error)? {
                ResponseLine::Data(length) => copy(reader.by_ref().take(length), &mut data)?,
                ResponseLine::ReadBase(max_bytes) => {
                    send_base(&mut base, max_bytes, reader.get_ref())?;
                }
                ResponseLine::Done(result) => return Ok(result),
                ResponseLine::Failed(reason) => return Err(AdminError::Failed(reason)),
            }
            allow_long_pauses(reader.get_ref()).map_err(connection_error)?;
        }
    }
}

/// Raises the timeout of reads to [`DATA_TIMEOUT`].
fn allow_long_pauses(stream: &UnixStream) -> io::Result<()> {
    match stream.set_read_timeout(Some(DATA_TIMEOUT)) {
        // macOS refuses all options once the server has closed the connection. The rest of the
        // response is in the buffer of the socket then, so no read can block.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

/// Sends the next bytes of the base.
fn send_base(base: impl Read, max_bytes: u64, mut to: impl Write) -> Result<(), AdminError> {
    let mut bytes = Vec::new();
    base.take(max_bytes).read_to_end(&mut bytes).map_err(AdminError::ReadBase)?;
    send(&mut to, &bytes.len()).map_err(connection_error)?;
    to.write_all(&bytes).map_err(connection_error)
}

/// Works like [`io::copy`], but tells the errors of the two sides apart.
fn copy(mut from: impl BufRead, mut to: impl Write) -> Result<(), AdminError> {
    loop {
        let length = match from.fill_buf() {
            Ok([]) => return Ok(()),
            Ok(bytes) => {
                to.write_all(bytes).map_err(AdminError::Write)?;
                bytes.len()
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(error) => return Err(connection_error(error)),
        };
        from.consume(length);
    }
}

fn connection_error(error: io::Error) -> AdminError {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => AdminError::TimedOut,
        _ => AdminError::Connection(error),
    }
}
