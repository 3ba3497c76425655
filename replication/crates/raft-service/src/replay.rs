//! Replays a backup for `raftctl rehearse`, writes a report, and exits.
//!
//! `raftctl` compares the reports from two releases of the user's program, which may be built on
//! different versions of this library. The command-line options for a replay and the fields of the
//! report must therefore stay compatible across versions.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_replica::Replica;
use raft_replica::backup::{self, CommandOutcome, Reencoded, Rehearsal};
use raft_replica::options::ReplicaSettings;
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};
use crate::server::{Extensions, start_replica};
use crate::service::Service;

/// The timeout for calls to the replica. It is effectively unlimited, because replaying a large
/// backup can take hours, and no client is waiting.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Serialize, Deserialize)]
struct Report {
    responses: Vec<(u64, u64)>,
    deadlines: Vec<(u64, Option<SystemTime>)>,
    state: BTreeMap<String, u64>,
    /// The applied commands that this release encodes differently than the backup does.
    commands: Vec<Reencoded>,
    /// The index of the first of the other release's `commands` that this one cannot decode.
    undecodable: Option<u64>,
}

/// What a replay reads and writes.
#[derive(Clone, Copy)]
pub(crate) struct Files<'a> {
    pub backup: &'a Path,
    /// The index of the first command of the backup that is not replayed.
    pub before: Option<u64>,
    pub report: &'a Path,
    /// Where to write the final state as a backup.
    pub save: Option<&'a Path>,
    /// The report of another release, whose commands this one must be able to decode.
    pub other_report: Option<&'a Path>,
}

/// Replays a backup on a single server that serves no clients, and writes the report. The caller
/// must already have restored the backup into the server's directory.
pub(crate) fn run<S: Service>(
    settings: &ReplicaSettings,
    mut extensions: Extensions<S>,
    state: S,
    files: Files<'_>,
) -> Result<(), Error> {
    extensions.builder_steps.push(Box::new(|builder| builder.timeout(TIMEOUT)));
    let rehearsal = Rehearsal::new();
    let replica = start_replica(settings, Some(&rehearsal), &extensions, state)?;
    let result = write_results(&replica, &rehearsal, files);
    // If the state machine has failed, report that failure instead of `result`, whose error would
    // only say that the server has stopped.
    match replica.shutdown().failure {
        Some(failure) => Err(Error::new(format!("the replay has stopped: {failure}"))),
        None => result,
    }
}

fn write_results<S: Service>(
    replica: &Replica<S>,
    rehearsal: &Rehearsal,
    files: Files<'_>,
) -> Result<(), Error> {
    replica.read(|_| ()).context("cannot replay the backup")?;
    let undecodable = match files.other_report {
        Some(path) => first_undecodable::<S>(path)?,
        None => None,
    };
    let report = Report {
        responses: rehearsal.responses(),
        deadlines: rehearsal.deadlines(),
        state: replica.state_checksums().context("cannot read the state")?,
        commands: reencode::<S>(files)?,
        undecodable,
    };
    let failed = format!("cannot write {}", files.report.display());
    let mut file = BufWriter::new(create(files.report)?);
    serde_json::to_writer(&mut file, &report).context(&failed)?;
    file.flush().context(&failed)?;

    match files.save {
        Some(path) => save_state(replica, path),
        None => Ok(()),
    }
}

fn reencode<S: Service>(files: Files<'_>) -> Result<Vec<Reencoded>, Error> {
    let failed = format!("cannot read {}", files.backup.display());
    let file = File::open(files.backup).context(&failed)?;
    let mut commands = Vec::new();
    for logged in backup::commands(file).context(&failed)? {
        let logged = logged.context(&failed)?;
        let is_replayed = files.before.is_none_or(|before| logged.index < before);
        if !is_replayed || logged.outcome != CommandOutcome::Applied {
            continue;
        }
        if let Some(command) = Reencoded::by::<S>(&logged) {
            commands.push(command);
        }
    }
    Ok(commands)
}

fn first_undecodable<S: Service>(report: &Path) -> Result<Option<u64>, Error> {
    let failed = format!("cannot read {}", report.display());
    let file = File::open(report).context(&failed)?;
    let other: Report = serde_json::from_reader(BufReader::new(file)).context(&failed)?;
    let first = other.commands.iter().find(|command| command.stops::<S>());
    Ok(first.map(|command| command.index))
}

/// Writes the final state as a backup that contains only a snapshot, with no log entries after it.
///
/// An entry after the snapshot would carry the current time. A program that loads the backup would
/// apply that entry, and would fire all deadlines that are due by that time. A server appends a few
/// entries of its own shortly after it starts, so this function retries until no entry follows the
/// snapshot.
fn save_state<S: Service>(replica: &Replica<S>, path: &Path) -> Result<(), Error> {
    loop {
        replica.snapshot().context("cannot take a snapshot of the final state")?;
        let info = replica.backup(create(path)?);
        let info = info.context(format_args!("cannot write {}", path.display()))?;
        if info.snapshot == info.index {
            return Ok(());
        }
    }
}

/// Creates a file, or truncates an existing one. A newly created file is readable only by its
/// owner.
fn create(path: &Path) -> Result<File, Error> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.context(format_args!("cannot write {}", path.display()))
}
