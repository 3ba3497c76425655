//! Presents a backup file, a running server or a stopped server's data directory as one kind of
//! input: a backup stream.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{panic, thread};

use anyhow::{Context, Result, bail};
use raft_replica::admin::{AdminError, Client};
use raft_replica::{BackupError, BackupInfo, backup};

use crate::args::{Args, Location};

/// Calls `consume` with a backup stream. If `location` is a directory, a new backup of that
/// directory is made on the fly. If `location` is `None`, the directory given with `-d` is used.
pub fn read<T>(
    args: &Args,
    location: Option<&Location>,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    match location {
        None => read_directory(args, args.directory()?, consume),
        Some(Location::File(path)) if path.is_dir() => read_directory(args, path, consume),
        Some(location) => consume(&mut crate::backup::open(location)?),
    }
}

/// Makes a backup of a data directory on another thread, and streams it to `consume`.
fn read_directory<T>(
    args: &Args,
    directory: &Path,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let client = args.client_in(directory);
    let (mut reader, writer) = UnixStream::pair().context("cannot create a pipe")?;
    let producer = thread::Builder::new().spawn(move || write_backup(&client, writer));
    let producer = producer.context("cannot start a thread")?;
    let consumed = consume(&mut reader);
    drop(reader);
    let written = producer.join().unwrap_or_else(|panic| panic::resume_unwind(panic));

    // When one thread fails, the other usually fails too, because the stream ends early. Report the
    // original cause: the consumer's error, unless that error may only mean that the producer cut
    // the stream short.
    if consumed.as_ref().is_err_and(|error| !is_truncated(error)) {
        return consumed;
    }
    let info = written?;
    let result = consumed?;
    if let Some(corruption) = info.corruption {
        bail!("later commands may be missing, because the data directory is corrupt: {corruption}");
    }
    Ok(result)
}

fn is_truncated(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(BackupError::NotABackup | BackupError::Corrupt(_)))
}

fn write_backup(client: &Client, mut to: UnixStream) -> Result<BackupInfo> {
    match client.backup(&mut to) {
        Err(AdminError::NotRunning(directory)) => Ok(backup::from_stale_directory(&directory, to)?),
        result => Ok(result?),
    }
}
