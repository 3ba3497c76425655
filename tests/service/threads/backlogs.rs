//! Stops with the default timeout, whose backlog outlasts its 8 s.
//!
//! The simulation checks the times. Here, the stop's own log paces the work: each line about the
//! backlog allows one more step, and those lines come 5 s apart.

use harness::BOUND;
use raft_cluster::crossbeam_channel::{RecvTimeoutError, bounded, unbounded};
use raft_cluster::{BoxError, Envelope, Receiver, Scope, ServiceError};
use serde_json::Value;

use super::{CLIENT, Running, Stage, is_warning};

fn backlog_of(line: &Value) -> Option<&str> {
    line["state"].as_str()?.strip_prefix("stopping; messages left: ")
}

/// Calls `step` for each line about the backlog, until the service has ended. Returns these lines,
/// and how often the service has warned of a kill.
fn pace(log: &Receiver<Value>, mut step: impl FnMut()) -> (Vec<String>, usize) {
    let mut backlogs = Vec::new();
    let mut warnings = 0;
    loop {
        let line = match log.recv_timeout(BOUND) {
            Ok(line) => line,
            Err(RecvTimeoutError::Timeout) => panic!("the stop is silent"),
            Err(RecvTimeoutError::Disconnected) => return (backlogs, warnings),
        };
        warnings += usize::from(is_warning(&line, "server 1 is still stopping"));
        if let Some(backlog) = backlog_of(&line) {
            backlogs.push(backlog.to_owned());
            step();
        }
    }
}

#[test]
fn a_stop_handles_its_whole_inbox_and_warns_once_of_a_kill() {
    let stage = Stage::new();
    let (release, gate) = bounded(1);
    let (running, log) =
        Running::start_with_log(stage.service_with_default_stop(), move |service| {
            service.serve(|_| Ok(gate.recv()?));
            Ok(())
        });
    stage.deliver(["work"; 3]);
    stage.stop.request();

    let (backlogs, warnings) = pace(&log, || release.send(()).unwrap());
    running.result().unwrap();
    assert_eq!(backlogs, ["2 in the inbox", "1 in the inbox", "0 in the inbox"]);
    assert_eq!(warnings, 1);
}

/// Sends three messages more than fit into the client's inbox, and waits until they have arrived.
fn forward(service: Scope) -> Result<(), BoxError> {
    for _ in 0..4_096 + 3 {
        service.outbox.send(Envelope::to(CLIENT, "result"))?;
    }
    Ok(service.flusher.flush(CLIENT, BOUND)?)
}

/// Stops a service with these messages, while its client reads one result in each step.
fn stop_beside_slow_reader(
    messages: &[&'static str],
    work: fn(Scope) -> Result<(), BoxError>,
) -> Result<(), ServiceError> {
    let stage = Stage::new();
    let (running, log) = Running::start_with_log(stage.service_with_default_stop(), work);
    stage.deliver(messages.iter().copied());
    stage.stop.request();
    pace(&log, || drop(stage.mailbox.inbox.recv_timeout(BOUND).unwrap()));
    running.result()
}

#[test]
fn a_stop_goes_on_while_the_handler_of_its_last_message_waits_for_deliveries() {
    let stopped = stop_beside_slow_reader(&["last"], |service| {
        service.serve(|_| forward(service));
        Ok(())
    });
    stopped.unwrap();
}

#[test]
fn a_stop_goes_on_while_a_loop_with_a_backlog_waits_for_deliveries() {
    let stopped = stop_beside_slow_reader(&["first", "remains"], |service| {
        service.inbox.recv()?;
        forward(service)?;
        service.inbox.recv()?;
        Ok(())
    });
    stopped.unwrap();
}

#[test]
fn deliveries_are_no_progress_for_work_that_has_left_the_inbox() {
    let stopped = stop_beside_slow_reader(&["last"], |service| {
        service.serve(|_| Ok(()));
        forward(service)
    });
    let error = stopped.unwrap_err().to_string();
    assert!(error.starts_with("the stop has timed out"), "{error}");
}

#[test]
fn failures_are_no_progress_and_the_error_has_the_unread_messages() {
    let stage = Stage::new();
    let (release, gate) = unbounded();
    let (running, log) =
        Running::start_with_log(stage.service_with_default_stop(), move |service| {
            service.serve(|_| {
                gate.recv()?;
                Err("the database is down".into())
            });
            Ok(())
        });
    let messages = ["1", "2", "3", "4", "5", "6"];
    stage.deliver(messages);
    stage.stop.request();

    let mut tried = 1;
    loop {
        let line = log.recv_timeout(BOUND).unwrap();
        if is_warning(&line, "server 1 is stuck in the handler") {
            break;
        }
        if backlog_of(&line).is_some() {
            release.send(()).unwrap();
            tried += 1;
        }
    }
    drop(release);
    let error = running.result().unwrap_err();
    let unread: Vec<_> = error.unread.iter().map(|envelope| &envelope.msg).collect();
    assert!(!unread.is_empty());
    assert_eq!(unread, messages[tried..]);
}
