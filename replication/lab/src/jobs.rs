//! A job queue with defects, for the test of the runbook. Each program whose name begins with
//! `jobs` serves a release.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use raft_service::{Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

/// What [`Release::WrongIds`] adds to each id.
pub const ID_ERROR: u64 = 1_000_000;

/// This is no part of the state, because a snapshot must not carry it to the next release.
static RELEASE: OnceLock<Release> = OnceLock::new();

/// The name of each job by its id, which is the `Entry::index` of its command.
pub type Jobs = BTreeMap<u64, String>;

/// The response to each command is its `Entry::index`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Enqueue {
        name: String,
        delay_seconds: u64,
    },
    /// Deletes all jobs.
    Clear,
    /// Adds the jobs of another cluster, with their ids.
    Import(Jobs),
}

/// The releases of the queue.
#[derive(Clone, Copy, Debug)]
pub enum Release {
    /// Panics at a huge delay.
    First,
    /// Accepts any delay.
    Corrected,
    /// Accepts any delay, but stores each job under a wrong id, and responds with that.
    WrongIds,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(Jobs);

impl StateMachine for Queue {
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, command: Command, entry: &Entry) -> u64 {
        let mut id = entry.index;
        match command {
            Command::Enqueue { name, delay_seconds } => {
                match RELEASE.get().expect("`serve` sets the release") {
                    Release::First => _ = due_time(entry, delay_seconds),
                    Release::Corrected => {}
                    Release::WrongIds => id += ID_ERROR,
                }
                self.0.insert(id, name);
            }
            Command::Clear => self.0.clear(),
            Command::Import(jobs) => self.0.extend(jobs),
        }
        id
    }
}

impl Service for Queue {
    type Query = ();
    type Answer = Jobs;

    fn query(&self, (): &()) -> Jobs {
        self.0.clone()
    }
}

/// Runs a release as the whole program.
pub fn serve(release: Release) -> ExitCode {
    RELEASE.set(release).expect("a process serves one release");
    raft_service::run(Queue::default)
}

/// Returns when a job is due.
///
/// # Panics
///
/// Panics if that time overflows. This is the defect.
pub fn due_time(entry: &Entry, delay_seconds: u64) -> SystemTime {
    entry.time + Duration::from_secs(delay_seconds)
}
