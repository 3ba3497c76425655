//! Stops with the default timeout that outlast 8 s.
//!
//! The simulation checks the times. Here, the stop's own log paces the work. Its lines come 5 s
//! apart, and the third one follows any deadline of 8 s.

use std::iter;
use std::time::{Duration, Instant};

use harness::{BOUND, wait_until};
use raft_cluster::crossbeam_channel::{bounded, unbounded};
use raft_cluster::{BoxError, Envelope, Receiver, Scope};
use serde_json::Value;

use super::{CLIENT, Running, Stage, is_warning};

fn state_of(line: &Value) -> Option<&str> {
    let state = line["state"].as_str()?.strip_prefix("stopping; ")?;
    state.contains("messages left").then_some(state)
}

/// Returns the lines of the next minute. A stop that waits for ever also logs for ever.
fn lines(log: &Receiver<Value>) -> impl Iterator<Item = Value> {
    let deadline = Instant::now() + BOUND;
    iter::repeat_with(move || log.recv_deadline(deadline).expect("the awaited line comes"))
}

/// Returns the next line in which the stop says what it waits for.
fn next_state(log: &Receiver<Value>) -> String {
    let state = lines(log).find_map(|line| {
        assert!(!is_warning(&line, "server 1 is stuck"), "{line}");
        state_of(&line).map(str::to_owned)
    });
    state.unwrap()
}

fn await_warning(log: &Receiver<Value>, text: &str) {
    assert!(lines(log).any(|line| is_warning(&line, text)));
}

fn texts(envelopes: &[Envelope]) -> Vec<&str> {
    envelopes.iter().map(|envelope| str::from_utf8(&envelope.msg).unwrap()).collect()
}

#[test]
fn a_stop_waits_for_a_long_call_says_so_and_warns_once_of_a_kill() {
    let stage = Stage::new();
    let (running, log) = Running::start_with_log(stage.service_with_default_stop(), |service| {
        service.serve(|_| {
            service.asker.ask(CLIENT, "store", BOUND)?;
            Ok(())
        });
        Ok(())
    });
    stage.deliver(["first", "second"]);
    let question = stage.mailbox.inbox.recv_timeout(BOUND).unwrap();
    stage.stop.request();

    let state = next_state(&log);
    assert!(state.starts_with("waits for the handler at tests/service/threads/"), "{state}");
    assert!(state.ends_with("; calls wait for peer 2; messages left: 1 in the inbox"), "{state}");
    await_warning(&log, "server 1 is still stopping");
    assert_eq!(next_state(&log), state);

    let asker = stage.client.asker();
    asker.answer(&question, "").unwrap();
    asker.answer(&stage.mailbox.inbox.recv_timeout(BOUND).unwrap(), "").unwrap();
    running.result().unwrap();
    assert!(!log.try_iter().any(|line| is_warning(&line, "server 1")));
}

/// Sends one message more than fits into the client's inbox.
fn overfill_client(service: Scope) -> Result<(), BoxError> {
    for _ in 0..=4_096 {
        service.outbox.send(Envelope::to(CLIENT, "result"))?;
    }
    Ok(())
}

#[test]
fn a_stop_waits_for_a_reader_of_its_last_messages_that_pauses() {
    let stage = Stage::new();
    let (running, log) =
        Running::start_with_log(stage.service_with_default_stop(), overfill_client);
    await_warning(&log, "server 1 is still stopping");
    let state = next_state(&log);
    assert!(state.starts_with("messages left: 0 in the inbox, up to "), "{state}");
    stage.mailbox.inbox.recv().unwrap();
    running.result().unwrap();
}

#[test]
fn a_stop_that_gives_up_its_last_messages_names_the_cause() {
    let stage = Stage::new();
    let service = stage.service_with_default_stop();
    let service =
        service.options(|server| server.linger(BOUND).peer_timeout(Duration::from_secs(3)));
    stage.client.shutdown().unwrap();
    let running = Running::start(service, |service| {
        Ok(service.outbox.send(Envelope::to(CLIENT, "result"))?)
    });
    let error = running.result().unwrap_err().to_string();
    assert!(error.starts_with("peer 2 has not acknowledged 1 message"), "{error}");
    assert!(
        error.ends_with("after 8 s, peer 2 is still away, or has been back for less than 2 s"),
        "{error}"
    );
}

#[test]
fn a_stop_that_loses_messages_advises_the_order_of_stops_and_no_longer_linger_time() {
    let stage = Stage::new();
    let service = stage.service_with_default_stop().options(|server| server.window(1_000));
    let (release, gate) = bounded(0);
    let (running, log) = Running::start_with_log(service, move |service| {
        service.serve(|_| Ok(()));
        for _ in 0..3 {
            service.outbox.send(Envelope::to(CLIENT, vec![0; 1_000]))?;
        }
        Ok(gate.recv()?)
    });
    stage.deliver(["hello"]);
    stage.client.shutdown().unwrap();
    stage.stop.request();

    let warning = lines(&log).find(|line| is_warning(line, "server 1 is losing messages"));
    let warning = warning.unwrap().to_string();
    assert!(warning.contains("one server at a time") && !warning.contains("linger"), "{warning}");
    release.send(()).unwrap();
    running.result().unwrap_err();
}

#[test]
fn the_error_has_the_later_messages_on_which_the_handler_has_panicked() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        wait_until(|| service.inbox.len() == 4);
        service.serve(|envelope| match &*envelope.msg {
            b"good" => Ok(()),
            b"panic" => panic!("as ordered"),
            _ => Err("a bad message".into()),
        });
        Ok(())
    });
    stage.deliver(["first failure", "panic", "good", "bad"]);
    assert_eq!(texts(&running.result().unwrap_err().failed), ["panic", "bad"]);
}

#[test]
fn failures_are_no_progress_and_the_error_has_their_messages_and_the_unread_ones_in_order() {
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
    let messages = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
    stage.deliver(messages);
    release.send(()).unwrap();
    for line in lines(&log).take_while(|line| !is_warning(line, "server 1 gives up its stop")) {
        if state_of(&line).is_some() {
            release.send(()).unwrap();
        }
    }
    // The handler's last attempt may take longer than stuck code.
    next_state(&log);
    drop(release);

    let error = running.result().unwrap_err();
    assert!(error.to_string().ends_with("failed, and handled no message for 8 s"), "{error}");
    assert!(error.failed.len() >= 2 && error.unread.len() >= 2, "{error}");
    assert_eq!([texts(&error.failed), texts(&error.unread)].concat(), messages[1..]);
}

#[test]
fn the_log_counts_the_unread_messages_after_a_timeout() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let service = stage.service().stop_timeout(Duration::from_secs(1));
    let (running, log) = Running::start_with_log(service, move |service| {
        service.inbox.recv()?;
        Ok(gate.recv()?)
    });
    stage.deliver(["1", "2", "3", "4"]);
    stage.stop.request();
    let state = next_state(&log);
    assert!(state.ends_with("messages left: 3 in the inbox"), "{state}");
    await_warning(&log, "server 1 is stuck");
    release.send(()).unwrap();
    assert_eq!(texts(&running.result().unwrap_err().unread), ["2", "3", "4"]);
}

#[test]
fn a_closure_that_saves_after_a_failure_is_not_stuck() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let (running, log) =
        Running::start_with_log(stage.service_with_default_stop(), move |service| {
            service.serve(|_| Err("a bad message".into()));
            Ok(gate.recv()?)
        });
    stage.deliver(["bad"]);
    await_warning(&log, "server 1 gives up its stop, because the service has failed");
    let state = next_state(&log);
    assert!(state.starts_with("waits for the closure of `run`"), "{state}");
    release.send(()).unwrap();
    running.result().unwrap_err();
}

#[test]
fn a_closure_is_not_saving_after_the_serve_of_another_thread() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let (running, log) =
        Running::start_with_log(stage.service_with_default_stop(), move |service| {
            service.spawn(move || {
                service.serve(|_| Err("a bad message".into()));
                Ok(())
            });
            Ok(gate.recv()?)
        });
    stage.deliver(["bad"]);
    await_warning(&log, "server 1 is stuck in the closure");
    release.send(()).unwrap();
    running.result().unwrap_err();
}
