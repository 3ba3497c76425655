//! Replays a backup for `raftctl rehearse`, writes a report, and exits.
//!
//! `raftctl` compares the reports of two releases, which may be built on different versions of this library. The options
//! and the fields of the report must therefore stay compatible.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_process::ReplicaSettings;
use raft_replica::Replica;
use raft_replica::backup::Rehearsal;
use serde::Serialize;

use crate::any_service::AnyService;
use crate::error::{Context, Error};
use crate::server::{Extensions, start_replica};

/// A large backup can take hours, and no client waits for the replay.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Serialize)]
struct Report {
    responses: Vec<(u64, u64)>,
    deadlines: Vec<(u64, Option<SystemTime>)>,
    state: BTreeMap<String, u64>,
}

/// Starts the only server of a cluster whose directory holds a restored backup. It serves no clients.
pub(crate) fn run<S: AnyService>(
    settings: &ReplicaSettings,
    mut extensions: Extensions<S>,
    state: S,
    report: &Path,
    save: Option<&Path>,
) -> Result<(), Error> {
    extensions.builder_steps.push(Box::new(|builder| builder.timeout(TIMEOUT)));
    let rehearsal = Rehearsal::new();
    let replica = start_replica(settings, Some(&rehearsal), &extensions, state)?;
    let result = write_results(&replica, &rehearsal, report, save);
    // If the state machine has failed, the calls above only know that the server has stopped.
    match replica.shutdown().failure {
        Some(failure) => Err(Error::new(format!("the replay has stopped: {failure}"))),
        None => result,
    }
}

fn write_results<S: AnyService>(
    replica: &Replica<S>,
    rehearsal: &Rehearsal,
    report_path: &Path,
    save: Option<&Path>,
) -> Result<(), Error> {
    replica.read(|_| ()).context("cannot replay the backup")?;
    let report = Report {
        responses: rehearsal.responses(),
        deadlines: rehearsal.deadlines(),
        state: replica.state_checksums().context("cannot read the state")?,
    };
    let failed = format!("cannot write {}", report_path.display());
    let mut file = BufWriter::new(create(report_path)?);
    serde_json::to_writer(&mut file, &report).context(&failed)?;
    file.flush().context(&failed)?;

    match save {
        Some(path) => save_state(replica, path),
        None => Ok(()),
    }
}

/// Writes a backup that consists of a snapshot alone.
///
/// Any entry after the snapshot would carry the present time, so it would run deadlines in the program that loads the
/// backup. A server appends a few entries of its own after its start, which is why this can take a second attempt.
fn save_state<S: AnyService>(replica: &Replica<S>, path: &Path) -> Result<(), Error> {
    loop {
        replica.snapshot().context("cannot take a snapshot of the final state")?;
        let info = replica.backup(create(path)?);
        let info = info.context(format_args!("cannot write {}", path.display()))?;
        if info.snapshot == info.index {
            return Ok(());
        }
    }
}

/// Creates or empties a file. Only its owner can read a new one.
fn create(path: &Path) -> Result<File, Error> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.context(format_args!("cannot write {}", path.display()))
}
