//! Reads a backup, a running server and a stopped one alike.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{panic, thread};

use anyhow::{Context, Result, bail};
use raft_replica::admin::{AdminError, Client};
use raft_replica::{BackupError, BackupInfo, backup};

use crate::args::{Args, Location};
use crate::backup::Stale;

/// Passes a backup to `consume`. Without a location, that is a new backup of the data directory.
pub fn read<T>(
    args: &Args,
    location: Option<&Location>,
    stale: Stale,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    match location {
        None => read_directory(args, args.directory()?, stale, consume),
        Some(Location::File(path)) if path.is_dir() => read_directory(args, path, stale, consume),
        Some(location) => consume(&mut crate::backup::open(location)?),
    }
}

/// Streams a backup of the directory from another thread.
fn read_directory<T>(
    args: &Args,
    directory: &Path,
    stale: Stale,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let client = args.client_in(directory);
    let (mut reader, writer) = UnixStream::pair().context("cannot create a pipe")?;
    let producer = thread::Builder::new().spawn(move || write_backup(&client, stale, writer));
    let producer = producer.context("cannot start a thread")?;
    let consumed = consume(&mut reader);
    drop(reader);
    let written = producer.join().unwrap_or_else(|panic| panic::resume_unwind(panic));

    // If one side fails, the other side only sees the end of the stream.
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

fn write_backup(client: &Client, stale: Stale, mut to: UnixStream) -> Result<BackupInfo> {
    match client.backup(&mut to) {
        Err(AdminError::NotRunning(directory)) => Ok(match stale {
            Stale::Refuse => backup::from_directory(&directory, to)?,
            Stale::Allow => backup::from_stale_directory(&directory, to)?,
        }),
        result => Ok(result?),
    }
}
