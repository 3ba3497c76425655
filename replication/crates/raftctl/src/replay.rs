//! Runs a program that is built on `raft-service`, and lets it replay a backup.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use signal_hook::consts::SIGINT;
use tempfile::TempDir;

use crate::output::note;

/// The name of the file to which each replay writes its report.
pub const REPORT: &str = "report.json";

/// The content of the report file, which a program built on `raft-service` writes when it is run
/// with `--replay-report`.
#[derive(Deserialize)]
pub struct Report {
    /// The index of each applied command, and a checksum of its response.
    pub responses: Vec<(u64, u64)>,
    /// Each change in the result of the state machine's `deadline` method: the index of the entry
    /// before which the change was seen, and the new deadline.
    pub deadlines: Vec<(u64, Option<SystemTime>)>,
    /// A checksum for each field of the final state, by name.
    pub state: BTreeMap<String, u64>,
    /// The index of the first command that this program cannot decode in the encoding of the other.
    pub undecodable: Option<u64>,
}

/// The environment that all replays share: a temporary directory, and the user's extra options for
/// the programs.
pub struct Stage<'a> {
    /// Names the command in messages, such as "rehearsal".
    purpose: &'static str,
    directory: TempDir,
    options: &'a [OsString],
}

#[derive(Clone, Copy)]
pub struct Replay<'a> {
    pub program: &'a Path,
    pub from: &'a Path,
    pub before: Option<u64>,
    /// Where the program writes a backup of its final state.
    pub save: Option<&'a Path>,
    /// The report of the other program, whose commands this one tries to decode.
    pub other_report: Option<&'a Path>,
}

impl<'a> Replay<'a> {
    pub fn of(program: &'a Path, from: &'a Path) -> Self {
        Self { program, from, before: None, save: None, other_report: None }
    }
}

impl<'a> Stage<'a> {
    pub fn new(purpose: &'static str, options: &'a [OsString]) -> Result<Self> {
        // Survive Ctrl-C, so that this process can still delete the temporary copies of the state. The
        // running replay gets the signal too and exits, which ends the command.
        signal_hook::flag::register(SIGINT, Arc::default())?;
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().permissions(private).tempdir();
        let directory = directory.context("cannot create a temporary directory")?;
        Ok(Self { purpose, directory, options })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs one replay to its end, and returns its report.
    pub fn run(&self, description: &str, replay: Replay<'_>) -> Result<Report> {
        let Replay { program, from, before, save, other_report } = replay;
        let purpose = self.purpose;
        note(format_args!("{purpose}: {description}"));
        let report = self.path(REPORT);
        // Empty the previous report, so that it is not mistaken for that of a replay which writes
        // none.
        File::create(&report)?;
        // Make the path absolute. A bare name such as `board` would be looked up in `PATH`, which
        // might find a different release than the file `board` in the current directory.
        let mut command = Command::new(path::absolute(program)?);
        command.args(self.options).arg("--local=1").arg("--replay-report").arg(&report);
        command.arg("--from").arg(from);
        if let Some(index) = before {
            command.arg(format!("--before={index}"));
        }
        if let Some(path) = save {
            command.arg("--replay-backup").arg(path);
        }
        if let Some(path) = other_report {
            command.arg("--replay-commands").arg(path);
        }
        command.env("TMPDIR", self.directory.path());
        command.stdin(Stdio::null()).stdout(io::stderr());
        let status =
            command.status().with_context(|| format!("cannot run {}", program.display()))?;
        ensure!(status.success(), "the {purpose} has failed while {description} ({status})");

        let file = File::open(&report)?;
        serde_json::from_reader(BufReader::new(file)).context("cannot read the program's report")
    }
}
