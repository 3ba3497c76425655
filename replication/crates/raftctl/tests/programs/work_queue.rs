//! A job queue with leases, a feed and a worker, in several good and defective releases.
//!
//! The tests make a release by appending a line such as `RELEASE=forgetful` to a copy of the
//! executable. They thus compile only one program, and yet each release has a hash of its own.

use std::collections::{BTreeMap, HashSet};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};
use std::{env, fs};

use raft_service::raft_replica::{EventId, Feed};
use raft_service::{Entry, Program, Service, StateMachine, Worker};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The releases `forgetful`, `destructive` and `crashing` go wrong only at jobs from this number
/// on, so they pass a rehearsal.
const FIRST_RARE_JOB: u64 = 1_000_000;

static RELEASE: LazyLock<String> = LazyLock::new(|| {
    let executable = fs::read(env::current_exe().unwrap()).unwrap();
    let last_line = executable.rsplit(|&byte| byte == b'\n').next().unwrap();
    let name = last_line.strip_prefix(b"RELEASE=").unwrap_or_default();
    String::from_utf8_lossy(name).into_owned()
});

/// Defines the commands, with an attribute for the variant `Claim`.
macro_rules! commands {
    ($name:ident, #[$attribute:meta]) => {
        #[derive(Serialize, Deserialize)]
        enum $name {
            /// Responds with the job, unless it is refused.
            Add(u64),
            /// Leases the oldest free job, and responds with it and a fencing token.
            #[$attribute]
            Claim,
            /// Responds with the job, unless the lease has ended.
            Finish(u64, u64),
            /// The worker has handled the events up to this one.
            Announced(EventId),
            /// Raises the version of the cluster to 1.
            Raise,
        }
    };
}

commands!(Command, #[serde(rename = "Claim")]);
commands!(Renamed, #[serde(rename = "Lease", alias = "Claim")]);

#[derive(Clone, Serialize, Deserialize)]
enum Event {
    Added(u64),
    Expired(u64),
    Finished(u64),
}

#[derive(Clone, Serialize, Deserialize)]
struct Lease {
    token: u64,
    end: SystemTime,
}

/// Defines a release by its name, its version, its commands, the attributes of its field
/// `finished`, and any further field.
macro_rules! release {
    ($name:ident, $version:literal, $command:ident, #[$attribute:meta] $(, $added:ident)?) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        struct $name {
            open: BTreeMap<u64, Option<Lease>>,
            /// No response depends on this field.
            #[$attribute]
            finished: HashSet<u64>,
            events: Feed<Event>,
            announced: EventId,
            $(#[serde(default)] $added: u64,)?
        }

        impl StateMachine for $name {
            type Command = $command;
            type Response = Option<(u64, u64)>;
            const VERSION: u32 = $version;

            fn required_version(command: &$command) -> u32 {
                matches!(command, $command::Raise).into()
            }

            fn apply(&mut self, command: $command, entry: &Entry) -> Self::Response {
                match command {
                    $command::Add(job) => {
                        if is_refused(job) {
                            return None;
                        }
                        if *RELEASE == "destructive" && job >= FIRST_RARE_JOB {
                            self.finished.clear();
                        }
                        assert!(*RELEASE != "crashing" || job < FIRST_RARE_JOB);
                        self.open.insert(job, None);
                        let named = if *RELEASE == "wrong-event" { job + 1 } else { job };
                        self.events.push(entry, Event::Added(named));
                        Some((job, 0))
                    }
                    $command::Claim => {
                        let (job, lease) = self.open.iter_mut().find(|(_, lease)| lease.is_none())?;
                        *lease = Some(Lease { token: entry.index, end: entry.time + lease_time() });
                        Some((*job, entry.index))
                    }
                    $command::Finish(job, token) => {
                        self.open.get(&job)?.as_ref().filter(|lease| lease.token == token)?;
                        self.open.remove(&job);
                        self.finished.insert(job);
                        self.events.push(entry, Event::Finished(job));
                        Some((job, token))
                    }
                    $command::Announced(id) => {
                        self.announced = self.announced.max(id);
                        None
                    }
                    $command::Raise => None,
                }
            }

            fn deadline(&self) -> Option<SystemTime> {
                self.open.values().flatten().map(|lease| lease.end).min()
            }

            fn on_deadline(&mut self, entry: &Entry) {
                for (job, lease) in &mut self.open {
                    if lease.take_if(|lease| lease.end <= entry.time).is_some() {
                        self.events.push(entry, Event::Expired(*job));
                    }
                }
            }
        }

        impl Service for $name {
            /// A cursor in the feed, or `None` for the whole state.
            type Query = Option<EventId>;
            type Answer = Value;

            fn query(&self, cursor: &Option<EventId>) -> Value {
                if let Some(cursor) = cursor {
                    return json!(self.events.after(*cursor, usize::MAX));
                }
                let mut finished = Vec::from_iter(&self.finished);
                finished.sort();
                json!({
                    "open": Vec::from_iter(self.open.keys()),
                    "finished": finished,
                    "events": Vec::from_iter(self.events.iter()),
                    "is_idle": self.deadline().is_none() && self.announced == self.events.last(),
                })
            }
        }

        impl $name {
            fn announce(worker: &Worker<Self>) {
                let unannounced = |queue: &Self| {
                    Some(queue.events.last()).filter(|last| *last != queue.announced)
                };
                while let Some(last) = worker.wait_as_leader(unannounced) {
                    // After a failure, the next round finds the same events again.
                    let _ = worker.replica().propose(&$command::Announced(last));
                    worker.pause(Duration::from_millis(100));
                }
            }

            fn serve() -> ExitCode {
                Program::new(Self::default).worker("announcer", Self::announce).run()
            }
        }
    };
}

release!(First, 0, Command, #[serde(default)]);
release!(AddedField, 1, Command, #[serde(default)], cancelled);
release!(RenamedField, 0, Command, #[serde(default, rename = "done")]);
release!(RenamedCommand, 0, Renamed, #[serde(default)]);
release!(UnloadedField, 0, Command, #[serde(skip_deserializing)]);

fn is_refused(job: u64) -> bool {
    match RELEASE.as_str() {
        "wrong-response" => job == 3,
        "forgetful" => job >= FIRST_RARE_JOB && job.is_multiple_of(5),
        _ => false,
    }
}

fn lease_time() -> Duration {
    Duration::from_secs(if *RELEASE == "wrong-timer" { 120 } else { 2 })
}

fn main() -> ExitCode {
    match RELEASE.as_str() {
        "added-field" => AddedField::serve(),
        "renamed-field" => RenamedField::serve(),
        "renamed-command" => RenamedCommand::serve(),
        "unloaded-field" => UnloadedField::serve(),
        _ => First::serve(),
    }
}
