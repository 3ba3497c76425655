//! The feature `tracing`: the log shows state changes with their fields, but no single messages.

use std::io::{self, Write};
use std::panic;
use std::time::Duration;

use harness::BOUND;
use raft_cluster::crossbeam_channel::{Receiver, Sender, unbounded};
use raft_cluster::{Envelope, Pid};
use serde_json::Value;
use tracing::Level;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::support::{Cluster, ONE, TWO, await_stats, finish, receive, shut_down, start};

/// Writes each log line, which is JSON, to a channel of the test.
#[derive(Clone)]
struct Log(Sender<Vec<u8>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The test may be over.
        let _ = self.0.send(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the log of all servers that this thread starts to a channel.
pub fn subscribe() -> (tracing::subscriber::DefaultGuard, Receiver<Vec<u8>>) {
    harness::keep_log_enabled();
    let (log, lines) = unbounded();
    let subscriber = tracing_subscriber::fmt().json().flatten_event(true);
    let subscriber = subscriber.with_max_level(Level::TRACE).with_writer(move || Log(log.clone()));
    (tracing::subscriber::set_default(subscriber.finish()), lines)
}

/// Skips log lines until the server with this pid logs the message, and returns that line.
fn await_line(lines: &Receiver<Vec<u8>>, pid: Pid, message: &str) -> Value {
    loop {
        let line =
            lines.recv_timeout(BOUND).unwrap_or_else(|_| panic!("{message:?} is not logged"));
        let line: Value = serde_json::from_slice(&line).unwrap();
        if line["message"] == message && line["span"]["pid"] == pid.as_u32() {
            return line;
        }
    }
}

/// Skips log lines until a warning contains this text, and returns its message.
pub fn await_warning(lines: &Receiver<Vec<u8>>, text: &str) -> String {
    loop {
        let line: Value = serde_json::from_slice(&lines.recv_timeout(BOUND).unwrap()).unwrap();
        let message = line["message"].as_str().unwrap();
        if line["level"] == "WARN" && message.contains(text) {
            return message.to_owned();
        }
    }
}

/// Returns the warnings that have been logged so far.
pub fn warnings(lines: &Receiver<Vec<u8>>) -> Vec<String> {
    let lines = lines.try_iter().map(|line| serde_json::from_slice::<Value>(&line).unwrap());
    let warnings = lines.filter(|line| line["level"] == "WARN");
    warnings.map(|line| line["message"].as_str().unwrap().to_owned()).collect()
}

/// Returns the warnings of losses that have been logged so far.
pub fn loss_warnings(lines: &Receiver<Vec<u8>>) -> Vec<String> {
    warnings(lines).into_iter().filter(|message| message.contains("lost")).collect()
}

#[test]
fn a_server_logs_state_changes() {
    let (_guard, lines) = subscribe();
    let cluster = Cluster::simulated(2);
    let start = |pid| start(cluster.builder(pid).peer_timeout(Duration::from_millis(300)));
    let (one, server_one) = start(ONE);
    let line = await_line(&lines, ONE, "the server starts");
    assert_eq!(line["target"], "raft_cluster::server");
    assert_eq!(line["level"], "INFO");
    assert_eq!(line["span"]["incarnation"], server_one.incarnation().to_string());

    let (_two, server_two) = start(TWO);
    let line = await_line(&lines, ONE, "the peer is up");
    assert_eq!(line["target"], "raft_cluster::peer");
    assert_eq!(line["peer"], 2);
    assert_eq!(line["incarnation"], server_two.incarnation().to_string());
    server_two.abort();
    let line = await_line(&lines, ONE, "the peer is down");
    assert_eq!(line["level"], "WARN");
    assert!(line["diagnosis"].is_string(), "{line}");
    drop(one);
    shut_down(server_one);
    assert!(await_line(&lines, ONE, "the server has ended")["cause"].is_string());
}

#[test]
fn a_dropped_server_warns_of_undelivered_messages() {
    let (_guard, lines) = subscribe();
    let cluster = Cluster::simulated(2);
    let (one, server_one) = start(cluster.builder(ONE).linger(Duration::ZERO));
    one.outbox.send(Envelope::to(TWO, "is anyone there?")).unwrap();
    await_stats(&server_one, TWO, |peer| peer.connection_failures.refused > 0);
    drop(server_one);
    let warning = "server 1 was dropped, and messages may be lost: peer 2 has not acknowledged 1 \
                   message; peer 2 at server-2:1 never answered: connections are refused, so \
                   nothing listens there, or a firewall rejects them. Call `Server::shutdown` to \
                   get an error instead";
    assert_eq!(await_line(&lines, ONE, warning)["level"], "WARN");
}

#[test]
fn single_messages_are_not_logged() {
    const MESSAGES: usize = 200;
    let (_guard, lines) = subscribe();
    let [(one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    for _ in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "x")).unwrap();
        receive(&two);
    }
    drop(one);
    drop(two);
    finish(server_one);
    finish(server_two);

    // A busy machine can cause any number of these lines.
    let delays = ["the process was paused", "messages are resent"];
    let lines = lines.try_iter().map(|line| String::from_utf8(line).unwrap());
    let lines: Vec<_> =
        lines.filter(|line| !delays.iter().any(|delay| line.contains(delay))).collect();
    assert!(lines.len() < MESSAGES / 2, "{lines:#?}");
}

/// The usual subscriber panics if it can write neither to stdout nor to stderr.
#[test]
fn a_subscriber_that_panics_costs_only_its_lines() {
    for span_events in [FmtSpan::NONE, FmtSpan::NEW, FmtSpan::ACTIVE | FmtSpan::CLOSE] {
        let full_disk =
            || -> io::Sink { panic::resume_unwind(Box::new("no space left on device")) };
        let subscriber = tracing_subscriber::fmt().with_writer(full_disk);
        let subscriber = subscriber.with_max_level(Level::TRACE).with_span_events(span_events);
        let _guard = tracing::subscriber::set_default(subscriber.finish());

        let [(one, server_one), (two, server_two)] = Cluster::over_tcp(2).start_all();
        one.outbox.send(Envelope::to(TWO, "hello")).unwrap();
        assert_eq!(receive(&two).msg, "hello");
        finish(server_one);
        // This loss makes the drop warn.
        two.outbox.send(Envelope::to(TWO, "to itself")).unwrap();
        drop(server_two);
    }
}
