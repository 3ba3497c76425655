//! Runs one request of the admin socket.

use std::error::Error;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use raft_cluster::Config;
use serde::Serialize;

use super::list::ServerList;
use super::protocol::{Operation, Request, ResponseLine, receive, send};
use crate::engine::Question;
use crate::replica::operator::Operator;
use crate::runtime::Shared;
use crate::storage::Directory;

/// How long an operation waits for the cluster at most, since its client may be gone.
const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How long the server waits for a client to take or send further bytes.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn handle(
    client: &UnixStream,
    request: Request,
    shared: &Shared,
    config: &Config,
    directory: &Directory,
) {
    let operator = Operator { shared, config, timeout: request.timeout.min(MAX_TIMEOUT) };
    if let Err(error) = run(client, request.operation, operator, directory) {
        let causes = std::iter::successors(Some(&*error), |&error| error.source());
        let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
        // The client cannot ask a stopped server for the reason.
        if let Some(failure) = shared.stopped.failure() {
            let failure = failure.to_string();
            if !error.to_string().contains(&failure) {
                texts.push(failure);
            }
        }
        send_failure(client, texts.join(": "));
    }
}

pub(super) fn send_failure(client: &UnixStream, reason: impl Into<String>) {
    // A client that is gone or stuck needs no reason.
    let _ = send(client, &ResponseLine::<()>::Failed(reason.into()));
}

fn run(
    client: &UnixStream,
    operation: Operation,
    operator: Operator,
    directory: &Directory,
) -> Result<(), Box<dyn Error>> {
    client.set_nonblocking(false)?;
    client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let Operator { shared, timeout, .. } = operator;
    match operation {
        Operation::Status => Ok(send(client, &ResponseLine::Done(shared.status()))?),
        Operation::ClusterStatus => {
            respond(client, operator.cluster_status().ok_or("the server has stopped"))
        }
        Operation::Ready => respond(client, operator.check(Question::Ready)),
        Operation::CanStop => respond(client, operator.check(Question::CanStop)),
        Operation::TransferLeadership(to) => respond(client, operator.transfer_leadership(to)),
        Operation::Plan(config) => respond(client, operator.plan(&config.parse()?)),
        Operation::Reconfigure(config) => respond(client, operator.reconfigure(&config.parse()?)),
        Operation::ReconfigureFrom { base, config, until } => {
            let config = config.parse()?;
            respond(client, operator.reconfigure_from(base.into_target(), &config, until))
        }
        Operation::ServerList => {
            let list = ServerList::new(operator.config.cluster(), operator.servers()?);
            Ok(send(client, &ResponseLine::Done(list))?)
        }
        Operation::Snapshot => respond(client, shared.control.snapshot(timeout)),
        Operation::Backup => respond(client, shared.backup(DataFrames(client), timeout)),
        Operation::BackupWithBase => {
            let base = BaseReader(BufReader::new(client));
            let to = DataFrames(client);
            respond(client, shared.backup_with_base(base, directory.clone(), to, timeout))
        }
    }
}

fn respond(
    client: &UnixStream,
    result: Result<impl Serialize, impl Into<Box<dyn Error>>>,
) -> Result<(), Box<dyn Error>> {
    Ok(send(client, &ResponseLine::Done(result.map_err(Into::into)?))?)
}

/// Sends each write as a frame.
struct DataFrames<'a>(&'a UnixStream);

impl Write for DataFrames<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        send(self.0, &ResponseLine::<()>::Data(bytes.len() as u64))?;
        self.0.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Asks the client for each read. Because the two sides take turns, neither can block the other
/// with a full buffer.
struct BaseReader<'a>(BufReader<&'a UnixStream>);

impl Read for BaseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        send(*self.0.get_ref(), &ResponseLine::<()>::ReadBase(buffer.len() as u64))?;
        let length: usize = receive(&mut self.0)?;
        let Some(part) = buffer.get_mut(..length) else {
            return Err(io::Error::new(ErrorKind::InvalidData, "the client sends too many bytes"));
        };
        self.0.read_exact(part)?;
        Ok(length)
    }
}
