//! Five real processes are restarted in turn by SIGTERM, while all of them broadcast.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use harness::{Finished, Process, Signal, Site, command};
use raft_cluster::{Config, Envelope, Event, Mailbox, Pid};
use serde::{Deserialize, Serialize};

use crate::support::builder;

const PIDS: [u32; 5] = [1, 2, 3, 4, 5];

/// If this variable names a pid, the test below runs as that server.
const SERVER: &str = "ROLLING_RESTART_SERVER";

/// What one process has sent and received. All numbers are ids of messages.
#[derive(Serialize, Deserialize)]
struct History {
    pid: Pid,
    incarnation: String,
    /// The process broadcast the ids from 0 up to this one.
    sent: i64,
    /// The messages that arrived, by the incarnation of their sender.
    received: BTreeMap<String, Vec<i64>>,
    /// The messages that returned as events, by their receiver.
    returned: BTreeMap<Pid, Vec<i64>>,
    /// The messages in the final report, by their receiver.
    reported: BTreeMap<Pid, Vec<i64>>,
}

#[test]
fn a_rolling_restart_neither_repeats_nor_reorders_nor_loses_a_message() {
    if let Ok(pid) = env::var(SERVER) {
        let history = run_server(pid.parse().unwrap());
        println!("history: {}", serde_json::to_string(&history).unwrap());
        return;
    }
    let site = Site::of(&PIDS);
    let mut processes = PIDS.map(|pid| spawn(&site, pid));
    for process in &processes {
        process.stdout.until("hears all peers");
    }
    let mut histories = Vec::new();
    for (pid, process) in PIDS.into_iter().zip(&mut processes) {
        process.signal(Signal::TERM);
        histories.push(finish(process));
        *process = spawn(&site, pid);
        process.stdout.until("hears all peers");
    }
    for process in &processes {
        process.signal(Signal::TERM);
    }
    histories.extend(processes.iter_mut().map(finish));

    for sender in &histories {
        for receiver in PIDS.map(Pid::new).into_iter().filter(|pid| *pid != sender.pid) {
            check(sender, receiver, &histories);
        }
    }
}

/// Checks the messages from one process to all processes of one server.
fn check(sender: &History, receiver: Pid, histories: &[History]) {
    let route = format!("from {} ({}) to {receiver}", sender.pid, sender.incarnation);
    let mut arrived: Vec<i64> = Vec::new();
    for history in histories.iter().filter(|history| history.pid == receiver) {
        arrived.extend(history.received.get(&sender.incarnation).into_iter().flatten());
    }
    let disorder = arrived.windows(2).find(|pair| pair[0] >= pair[1]);
    assert_eq!(disorder, None, "{route}: a message arrived twice or out of order");

    let mut known = BTreeSet::from_iter(arrived);
    for id in sender.returned.get(&receiver).into_iter().flatten() {
        assert!(known.insert(*id), "{route}: message {id} both arrived and returned");
    }
    known.extend(&sender.reported[&receiver]);
    let lost = (0..sender.sent).find(|id| !known.contains(id));
    assert_eq!(lost, None, "{route}: a message was lost");
}

/// Starts this test again, as one of the servers.
fn spawn(site: &Site, pid: u32) -> Process {
    let test = thread::current().name().unwrap().to_owned();
    let mut server = command(env::current_exe().unwrap());
    server.args([&test, "--exact", "--nocapture"]);
    Process::spawn(server.env(SERVER, pid.to_string()).current_dir(site.directory()))
}

fn finish(process: &mut Process) -> History {
    let history = process.stdout.after("history: ");
    let Finished { code, stderr, .. } = process.finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    serde_json::from_str(&history).unwrap()
}

/// Broadcasts as fast as the peers read, until SIGTERM. Then stops as the book shows.
fn run_server(pid: Pid) -> History {
    let is_stopping = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&is_stopping)).unwrap();
    // With these limits, a stop usually meets a half-entered batch, and the windows overflow during
    // a restart.
    let config = Config::load("config.json").unwrap();
    let builder = builder(&config, pid).inbox_capacity(16).outbox_capacity(256).window(16 << 10);
    let (Mailbox { outbox, inbox, .. }, server) = builder.start().unwrap();
    let incarnation = server.incarnation().to_string();

    let events = server.events().clone();
    let returned = thread::spawn(move || {
        let mut returned = BTreeMap::<Pid, Vec<i64>>::new();
        for event in events {
            if let Event::Returned { peer, envelope, .. } = event {
                returned.entry(peer).or_default().push(envelope.msg_id);
            }
        }
        returned
    });
    let sender = thread::spawn(move || {
        let mut sent = 0;
        while !is_stopping.load(Ordering::Relaxed) {
            outbox.send(Envelope::broadcast("rolling").with_id(sent)).unwrap();
            sent += 1;
        }
        sent
    });

    let mut received = BTreeMap::<String, Vec<i64>>::new();
    let mut unheard = BTreeSet::from_iter(server.peers());
    let mut receive = |envelope: Envelope| {
        if unheard.remove(&envelope.from) && unheard.is_empty() {
            println!("server {pid} hears all peers");
        }
        received.entry(envelope.incarnation.to_string()).or_default().push(envelope.msg_id);
    };
    while !sender.is_finished() {
        if let Ok(envelope) = inbox.recv_timeout(Duration::from_millis(10)) {
            receive(envelope);
        }
    }
    // The test itself accounts for each message, so it needs no drain.
    let report = server.shutdown().unwrap_or_else(|error| *error.report);
    for envelope in inbox {
        receive(envelope);
    }

    let mut reported = BTreeMap::new();
    for peer in report.peers {
        reported.insert(peer.pid, peer.undelivered().map(|envelope| envelope.msg_id).collect());
    }
    let sent = sender.join().unwrap();
    let returned = returned.join().unwrap();
    History { pid, incarnation, sent, received, returned, reported }
}
