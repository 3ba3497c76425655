//! An application with arbitrary values and two bugs: a response that cannot be encoded, and a
//! command that panics.
//!
//! The operator fixes the second one as the runbook says, with a restore before the poison command.
//! These scenarios create clusters of their own, since the other checks assume the journal.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::panic::resume_unwind;

use serde::{Deserialize, Serialize};

use super::values::Value;
use super::*;
use crate::RequestId;
use crate::backup::{self, CommandOutcome, LoggedCommand, RestoreOptions, RestoreTime};
use crate::machine::{
    Entry, Feed, NoResponse, Rehearsal, Snapshot, State, StateMachine, encode_command,
};
use crate::testing::cluster::Ticket;

const FIRST: Pid = Pid::new(1);

/// Stores values in its feed, and writes its snapshots in a format of its own.
#[derive(Default)]
struct Queue {
    feed: Feed<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    /// Appends the values, and returns them.
    Push(Vec<Value>),
    /// Appends a value, and returns a response that cannot be encoded.
    PushBadly(Value),
    /// Drops the oldest value.
    Pop,
    Poison(Value),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Response {
    index: u64,
    values: Vec<Value>,
}

impl StateMachine for Queue {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: Command, entry: &Entry) -> Response {
        let values = match command {
            Command::Push(values) => {
                for value in &values {
                    self.feed.push(entry, value.clone());
                }
                values
            }
            Command::PushBadly(value) => {
                self.feed.push(entry, value);
                vec![Value::LOSSY]
            }
            Command::Pop => {
                let oldest = self.feed.iter().next().map_or(self.feed.floor(), |(id, _)| id);
                self.feed.drop_through(oldest);
                Vec::new()
            }
            // Unlike `panic!`, this prints nothing.
            Command::Poison(_) => resume_unwind(Box::new("poison")),
        };
        Response { index: entry.index, values }
    }
}

impl State for Queue {
    fn snapshot(&self) -> Snapshot {
        let bytes = postcard::to_vec(&self.feed).unwrap();
        Snapshot::new(move |file| file.write_all(&bytes))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        self.feed = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        Ok(())
    }
}

/// A command and its id.
type Request = (RequestId, Command);

pub(super) fn run(random: &mut Rng) {
    let settings = random_settings(RequestLimits::default(), random);
    let mut cluster = Cluster::with_settings(3, random.u64(..), settings.clone(), Queue::default);
    let mut requests = Vec::new();
    for _ in 0..20 {
        let request = new_request(&mut cluster, random);
        let first = call(&mut cluster, &request, random);
        check_response(&request.1, &first);
        assert_eq!(call(&mut cluster, &request, random), first, "a retry gets another response");
        requests.push(request);
    }
    check_state(&mut cluster, &requests);

    let mut batch = Vec::new();
    for _ in 0..random.u8(..4) {
        batch.push(new_request(&mut cluster, random));
    }
    let position = random.usize(..=batch.len());
    let poison = Command::Poison(lossless_value(random));
    batch.insert(position, (cluster.request_id(), poison));
    let (backup, index) = poison_cluster(&mut cluster, &batch, position);
    let dropped = batch.split_off(position);
    requests.extend(batch);

    let mut cluster = Cluster::with_settings(1, random.u64(..), settings, Queue::default);
    let responses = rehearse(&mut cluster, &backup, index);
    assert_eq!(rehearse(&mut cluster, &backup, index), responses, "two rehearsals differ");
    // A later command may have reached no log, and is then new to the restored cluster.
    let logged = list(&backup);
    for request in
        dropped.iter().filter(|(id, _)| logged.iter().any(|it| it.request_id == Some(*id)))
    {
        let outcome = call(&mut cluster, request, random);
        assert_eq!(outcome, Err(NoResponse::Expired), "a dropped command returns");
    }
    for request in &requests[requests.len() - 4..] {
        check_response(&request.1, &call(&mut cluster, request, random));
    }
    check_state(&mut cluster, &requests);
}

fn new_request(cluster: &mut Cluster<Queue>, random: &mut Rng) -> Request {
    let command = match random.u8(..8) {
        0 => Command::Pop,
        1 => Command::PushBadly(lossless_value(random)),
        _ => Command::Push((0..random.u8(..3)).map(|_| lossless_value(random)).collect()),
    };
    (cluster.request_id(), command)
}

/// Returns a value that a server accepts. It must refuse exactly those that the encoding changes.
pub(super) fn lossless_value(random: &mut Rng) -> Value {
    loop {
        let value = Value::random(random);
        let is_refused = encode_command::<Queue>(&Command::Push(vec![value.clone()])).is_err();
        assert_eq!(is_refused, value.is_lossy(), "{value:?}");
        if !is_refused {
            return value;
        }
    }
}

/// Repeats a request at any server until its outcome is certain. Some attempts meet a power cut.
fn call(
    cluster: &mut Cluster<Queue>,
    request: &Request,
    random: &mut Rng,
) -> Result<Response, NoResponse> {
    for _ in 0..100 {
        let server = random.choice(cluster.pids()).unwrap();
        let ticket = submit(cluster, server, request);
        if random.u8(..8) == 0 {
            cluster.run(Duration::from_micros(random.u64(..3_000)));
            let victim = random.choice(cluster.pids()).unwrap();
            cluster.cut_power(victim);
            cluster.start(victim);
        }
        if let Some(response) = cluster.wait(ticket) {
            let index = cluster.index(ticket);
            assert!(index.is_none_or(|index| index >= response.index), "{index:?} is too early");
            return Ok(response);
        }
        match cluster.outcome(ticket) {
            None | Some(Err(NoResponse::Lost)) => {}
            Some(outcome) => return Err(outcome.unwrap_err().clone()),
        }
    }
    panic!("{request:?} gets no response: {cluster:#?}");
}

fn submit(cluster: &mut Cluster<Queue>, server: Pid, (id, command): &Request) -> Ticket {
    cluster.propose_once(server, *id, command.clone())
}

fn check_response(command: &Command, response: &Result<Response, NoResponse>) {
    let is_correct = match (command, response) {
        (Command::Push(values), Ok(response)) => response.values == *values,
        (Command::PushBadly(_), Err(NoResponse::Invalid(_))) | (Command::Pop, Ok(_)) => true,
        _ => false,
    };
    assert!(is_correct, "{command:?} gets {response:?}");
}

/// Checks that each server applied exactly these commands, with their values unchanged.
fn check_state(cluster: &mut Cluster<Queue>, requests: &[Request]) {
    let mut expected = VecDeque::new();
    for (_, command) in requests {
        match command {
            Command::Push(values) => expected.extend(values),
            Command::PushBadly(value) => expected.push_back(value),
            Command::Pop => drop(expected.pop_front()),
            Command::Poison(_) => panic!("a poison command is never applied"),
        }
    }
    for pid in cluster.pids() {
        let feed = cluster.read(pid, |queue| queue.feed.clone()).unwrap();
        assert_eq!(feed.len(), expected.len(), "server {pid} applied other commands");
        let values: VecDeque<&Value> = feed.iter().map(|(_, value)| value).collect();
        assert_eq!(values, expected, "server {pid} got other values");
    }
}

/// Submits a batch that contains one poison command. Returns a backup, and the index that the
/// stopped servers name.
fn poison_cluster(
    cluster: &mut Cluster<Queue>,
    batch: &[Request],
    position: usize,
) -> (Vec<u8>, u64) {
    cluster.expects_machine_failures = true;
    for request in batch {
        submit(cluster, FIRST, request);
    }
    let has_stopped = |cluster: &Cluster<Queue>| cluster.running().count() < 3;
    assert!(cluster.run_until(Duration::from_secs(60), has_stopped), "{cluster:#?}");
    let exit = cluster.pids().into_iter().find_map(|pid| cluster.exit(pid)).cloned();
    let Some(Exit::MachineFailed(cause)) = exit else { panic!("{exit:?}") };
    assert!(cause.contains(r#"whose command is {"Poison": "#), "{cause}");
    assert!(!cause.contains(char::is_control), "a command can forge a line of the log: {cause}");

    // A server may apply a committed entry before its own log stores it.
    for pid in cluster.pids() {
        cluster.kill(pid);
        let backup = cluster.backup(pid).unwrap();
        let is_poison = |command: &LoggedCommand| command.request_id == Some(batch[position].0);
        let Some(LoggedCommand { index, .. }) = list(&backup).into_iter().find(is_poison) else {
            continue;
        };
        if cause.contains(&format!("`raftctl restore --before {index}`")) {
            return (backup, index);
        }
    }
    panic!("no log contains the command that the error names: {cause}");
}

/// Restores a backup up to an index, and returns the index and the checksum of each response.
fn rehearse(cluster: &mut Cluster<Queue>, backup: &[u8], before: u64) -> Vec<(u64, u64)> {
    cluster.wipe(FIRST);
    let options = RestoreOptions::new().before(before).time(RestoreTime::Keep);
    cluster.prepare_restore(FIRST, backup, options).unwrap().commit().unwrap();
    cluster.start(FIRST);
    let rehearsal = Rehearsal::new();
    cluster.server(FIRST).process.as_mut().unwrap().parts.rehearse(rehearsal.clone());
    cluster.read(FIRST, |_| ()).unwrap();

    let is_kept = |command: &LoggedCommand| {
        command.index < before && command.outcome == CommandOutcome::Applied
    };
    let kept = list(backup).into_iter().filter(is_kept).map(|command| command.index);
    let responses = rehearsal.responses();
    let applied = responses.iter().map(|&(index, _)| index);
    assert!(applied.eq(kept), "a rehearsal applies other commands");
    responses
}

fn list(backup: &[u8]) -> Vec<LoggedCommand> {
    backup::commands(backup).unwrap().map(Result::unwrap).collect()
}
