//! A cluster of the program `work-queue`, and clients that add jobs, work on them, and follow the
//! feed.

use std::collections::BTreeSet;
use std::iter;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::poll;
use lab::process::run;
use parking_lot::Mutex;
use raft_service::raft_replica::EventId;
use raft_service_client::ProposeError;
use serde_json::{Value, json};

use crate::site::Site;

type Client = raft_service_client::Client<Value, Option<(u64, u64)>, Option<EventId>, Value>;

const ALL_RELEASES: &str = env!("CARGO_BIN_EXE_work-queue");

/// The defects that a rehearsal cannot find strike only at jobs from this number on.
const FIRST_RARE_JOB: u64 = 1_000_000;

/// The clients pause for longer while a playbook runs, which leaves the CPU to Ansible.
const PAUSE: Duration = Duration::from_secs(1);
const HURRIED_PAUSE: Duration = Duration::from_millis(50);

/// Runs a test with a new cluster of the first release. The script `prepare` can edit the files
/// before that.
pub fn with_work_queue(prepare: &str, test: impl FnOnce(&Site)) {
    let directory = tempfile::tempdir().unwrap();
    let first = directory.path().join("queue");
    run(Command::new("bash").args(["-ec", &build("first", &first.display().to_string())])).unwrap();
    let init = "./raftctl init queue --options '--insecure --drain 0'";
    Site::with_program(&first, init, |site| {
        site.run(prepare);
        site.follow("First start");
        test(site);
    });
}

/// Puts a release where the book expects the next one, and selects it.
pub fn stage_release(site: &Site, release: &str) {
    site.run(&build(release, "releases/$name-2"));
    site.select_release(2);
}

/// Returns a script that writes the executable of a release.
fn build(release: &str, path: &str) -> String {
    format!(r"install '{ALL_RELEASES}' {path}; printf '\nRELEASE={release}' >>{path}")
}

/// Checks which release the processes on these machines are running.
#[track_caller]
pub fn assert_running(site: &Site, machines: &[u32], release: &str) {
    for machine in machines {
        let last_line = "tail -n 1 /proc/$(systemctl show -P MainPID queue)/exe";
        let running = site.run(&format!("on {machine} '{last_line}'"));
        assert_eq!(running, format!("RELEASE={release}"), "machine {machine}");
    }
}

pub fn client(machines: &[u32]) -> Client {
    let urls = machines.iter().map(|machine| format!("http://10.0.0.{machine}:8080"));
    Client::builder(urls).build().unwrap()
}

/// What the clients have been told.
#[derive(Default)]
struct Answers {
    added: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    finished: Vec<u64>,
}

#[derive(Default)]
struct Shared {
    next_job: AtomicU64,
    is_stopping: AtomicBool,
    is_hurried: AtomicBool,
    answers: Mutex<Answers>,
}

/// Two workers that also add the jobs, and two readers of the feed.
pub struct Work {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
    /// Each returns the events that it has seen, or `None` if it got `Gone`.
    readers: Vec<JoinHandle<Option<Vec<Value>>>>,
}

impl Work {
    /// Starts clients of the servers on these machines, and waits until they have finished some
    /// jobs.
    pub fn start(machines: &[u32]) -> Self {
        let shared = Arc::<Shared>::default();
        let mut workers = Vec::new();
        let mut readers = Vec::new();
        let reversed: Vec<u32> = machines.iter().rev().copied().collect();
        for machines in [machines, &reversed] {
            let worker = Caller { client: client(machines), shared: Arc::clone(&shared) };
            workers.push(thread::spawn(move || worker.work()));
            let reader = Caller { client: client(machines), shared: Arc::clone(&shared) };
            readers.push(thread::spawn(move || reader.read()));
        }
        let work = Self { shared, workers, readers };
        work.await_progress();
        work
    }

    pub fn await_progress(&self) {
        let count = || self.shared.answers.lock().finished.len();
        let before = count();
        self.shared.is_hurried.store(true, Ordering::Relaxed);
        poll("further finished jobs", count, |count| *count >= before + 20);
        self.shared.is_hurried.store(false, Ordering::Relaxed);
    }

    /// Lets the hidden defects strike from now on.
    pub fn add_rare_jobs(&self) {
        self.shared.next_job.fetch_add(FIRST_RARE_JOB, Ordering::Relaxed);
        self.await_progress();
    }

    pub fn refused_jobs(&self) -> usize {
        self.shared.answers.lock().refused.len()
    }

    /// Stops the clients, and checks the state on these machines against everything that they were
    /// told.
    #[track_caller]
    pub fn assert_intact(self, machines: &[u32]) {
        assert_eq!(self.violations(machines), [""; 0]);
    }

    pub fn violations(mut self, machines: &[u32]) -> Vec<String> {
        self.await_progress();
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        for worker in self.workers.drain(..) {
            worker.join().unwrap();
        }
        let state_of = |&machine: &u32| {
            let query = || client(&[machine]).query(&None).unwrap();
            poll("an idle queue", query, |state| state["is_idle"] == true)
        };
        let states: Vec<Value> = machines.iter().map(state_of).collect();

        let mut violations = check_jobs(&self.shared.answers.lock(), &states[0]);
        if states.iter().any(|state| *state != states[0]) {
            violations.push("the servers differ".to_owned());
        }
        let events = states[0]["events"].as_array().unwrap();
        assert!(events.iter().any(|event| event[1].get("Expired").is_some()), "no deadline ran");
        for reader in self.readers.drain(..) {
            if reader.join().unwrap().is_some_and(|seen| !events.starts_with(&seen)) {
                violations.push("a reader has other events than the feed".to_owned());
            }
        }
        violations
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
    }
}

fn check_jobs(answers: &Answers, state: &Value) -> Vec<String> {
    let jobs = |field| serde_json::from_value::<BTreeSet<u64>>(state[field].clone()).unwrap();
    let open = jobs("open");
    let finished = jobs("finished");
    let known = &open | &finished;
    let reported: BTreeSet<u64> = answers.finished.iter().copied().collect();
    println!("{} jobs were added, and {} finished", answers.added.len(), reported.len());

    let counts = [
        ("added jobs are lost", answers.added.difference(&known).count()),
        ("refused jobs exist", answers.refused.intersection(&known).count()),
        ("finished jobs are not finished", reported.difference(&finished).count()),
        ("jobs were finished again", answers.finished.len() - reported.len()),
    ];
    let violated = counts.into_iter().filter(|&(_, count)| count > 0);
    violated.map(|(violation, count)| format!("{count} {violation}")).collect()
}

struct Caller {
    client: Client,
    shared: Arc<Shared>,
}

impl Caller {
    /// Yields once per pause, until the test stops the clients.
    fn rounds(&self) -> impl Iterator<Item = ()> {
        let pauses = iter::repeat_with(|| {
            let is_hurried = self.shared.is_hurried.load(Ordering::Relaxed);
            thread::sleep(if is_hurried { HURRIED_PAUSE } else { PAUSE });
        });
        pauses.take_while(|()| !self.shared.is_stopping.load(Ordering::Relaxed))
    }

    fn work(&self) {
        for (round, ()) in self.rounds().enumerate() {
            let job = self.shared.next_job.fetch_add(1, Ordering::Relaxed);
            match self.propose(&json!({"Add": job})) {
                Ok(Some(_)) => self.shared.answers.lock().added.insert(job),
                Ok(None) => self.shared.answers.lock().refused.insert(job),
                Err(_) => continue,
            };
            // Some leases are abandoned, so that deadlines fire all the time.
            let Ok(Some(lease)) = self.propose(&json!("Claim")) else { continue };
            if round % 8 == 0 {
                continue;
            }
            if let Ok(Some((job, _))) = self.propose(&json!({"Finish": lease})) {
                self.shared.answers.lock().finished.push(job);
            }
        }
    }

    /// Repeats a command under one id while its outcome is unknown. A restore can make that id
    /// expire.
    fn propose(&self, command: &Value) -> Result<Option<(u64, u64)>, ProposeError> {
        let mut result = self.client.propose(command);
        for () in self.rounds().take(20) {
            let Err(ProposeError::Unknown { id, .. }) = result else { break };
            result = self.client.propose_once(id, command);
        }
        result
    }

    fn read(&self) -> Option<Vec<Value>> {
        let mut seen: Vec<Value> = Vec::new();
        for () in self.rounds() {
            let id_of = |event: &Value| event[0].as_str().unwrap().parse().unwrap();
            let cursor = seen.last().map_or(EventId::START, id_of);
            let Ok(answer) = self.client.query(&Some(cursor)) else { continue };
            seen.extend_from_slice(answer.get("Ok")?.as_array().unwrap());
        }
        Some(seen)
    }
}
