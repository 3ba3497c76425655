//! Services on threads of the test, over the network of the feature `testing`.

mod json;
mod long_stops;

use std::sync::{Arc, Barrier, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{assert_matches, io};

use harness::{BOUND, Unprintable, keep_log_enabled, wait_until, within_bound};
use raft_cluster::crossbeam_channel::{bounded, unbounded};
use raft_cluster::testing::Network;
use raft_cluster::{
    BoxError, Bytes, Config, Envelope, Event, Loss, Mailbox, NoAnswer, Pid, Receiver, Scope,
    Sender, Server, Service, ServiceError, StartError, Stop,
};
use serde_json::Value;
use tracing::Level;

use crate::{ONE, THREE, TWO};

const SERVICE: Pid = ONE;
const CLIENT: Pid = TWO;

/// Longer than any test takes.
const DAY: Duration = Duration::from_secs(86_400);

struct Stage {
    config: Config,
    network: Network,
    stop: Stop,
    mailbox: Mailbox,
    client: Server,
}

/// A service that runs on a thread of its own.
struct Running(JoinHandle<Result<(), ServiceError>>);

impl Stage {
    fn new() -> Self {
        let config = Config::local(2);
        let network = Network::new(1);
        let builder = Server::builder(&config, CLIENT).network(&network).peer_timeout(DAY);
        let (mailbox, client) = builder.start().unwrap();
        Self { config, network, stop: Stop::new(), mailbox, client }
    }

    fn service<'env>(&self) -> Service<'env> {
        self.service_with_default_stop().stop_timeout(DAY)
    }

    fn service_with_default_stop<'env>(&self) -> Service<'env> {
        Service::new(&self.config, SERVICE, self.stop.clone())
            .options(|server| server.network(&self.network).peer_timeout(DAY))
    }

    /// Sends messages, and waits until they have entered the inbox.
    fn deliver(&self, messages: impl IntoIterator<Item = impl Into<Bytes>>) {
        for message in messages {
            self.mailbox.outbox.send(Envelope::to(SERVICE, message)).unwrap();
        }
        self.client.flush(SERVICE, BOUND).unwrap();
    }

    fn ask(&self, question: &'static str) -> Result<Envelope, NoAnswer> {
        self.client.asker().ask(SERVICE, question, BOUND)
    }

    fn stop(&self, running: Running) -> Result<(), ServiceError> {
        self.stop.request();
        running.result()
    }

    fn await_drain(&self) {
        wait_until(|| self.client.stats_of(SERVICE).unwrap().draining);
    }

    /// Checks that the service has told its peer that it has stopped, and not that it has finished.
    fn assert_has_stopped(&self) {
        loop {
            if let Event::Left { finished, .. } = self.client.events().recv_timeout(BOUND).unwrap()
            {
                return assert!(!finished);
            }
        }
    }
}

impl Running {
    fn start(
        service: Service<'static>,
        work: impl FnOnce(Scope) -> Result<(), BoxError> + Send + 'static,
    ) -> Self {
        Self(thread::spawn(move || service.run(work)))
    }

    /// Works like [`start`](Self::start), and also returns the lines of the service's log.
    fn start_with_log(
        service: Service<'static>,
        work: impl FnOnce(Scope) -> Result<(), BoxError> + Send + 'static,
    ) -> (Self, Receiver<Value>) {
        keep_log_enabled();
        let (writer, lines) = unbounded();
        let subscriber = tracing_subscriber::fmt().json().flatten_event(true);
        let subscriber =
            subscriber.with_max_level(Level::DEBUG).with_writer(move || LogWriter(writer.clone()));
        let run = || service.run(work);
        (Self(thread::spawn(|| tracing::subscriber::with_default(subscriber.finish(), run))), lines)
    }

    fn result(self) -> Result<(), ServiceError> {
        within_bound("the service ends", || self.0.join().unwrap())
    }
}

/// Writes each line of a log, which is JSON, to a channel.
struct LogWriter(Sender<Value>);

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The test may be over.
        let _ = self.0.send(serde_json::from_slice(line)?);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_warning(line: &Value, beginning: &str) -> bool {
    line["level"] == "WARN" && line["message"].as_str().unwrap().starts_with(beginning)
}

fn divide(service: Scope) -> Result<(), BoxError> {
    service.serve(|question| {
        let (a, b): (u32, u32) = question.parse_json()?;
        assert_ne!(a, 13, "an unlucky number");
        let quotient = a.checked_div(b).ok_or("division by zero")?;
        Ok(service.asker.answer_json(&question, &quotient)?)
    });
    Ok(())
}

fn ignore_messages(service: Scope) -> Result<(), BoxError> {
    service.serve(|_| Ok(()));
    Ok(())
}

#[track_caller]
fn reason_of(result: Result<Envelope, NoAnswer>) -> String {
    match result {
        Err(NoAnswer::Refused { reason, .. }) => reason,
        other => panic!("the question is not refused: {other:?}"),
    }
}

#[test]
fn an_error_refuses_its_question_and_the_service_goes_on() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), divide);
    assert_eq!(reason_of(stage.ask("[1, 0]")), "division by zero");
    assert_eq!(stage.ask("[6, 3]").unwrap().msg, "2");
    stage.stop(running).unwrap();
    stage.assert_has_stopped();
}

#[test]
fn a_panic_refuses_its_question_and_stops_the_service() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), divide);
    assert_eq!(reason_of(stage.ask("[13, 1]")), "the handler has panicked");
    let error = running.result().unwrap_err();
    assert!(error.to_string().contains("an unlucky number"), "{error}");
    stage.assert_has_stopped();
}

#[test]
fn a_question_that_nobody_awaits_does_not_run() {
    let mut stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        wait_until(|| service.inbox.len() == 1);
        service.outbox.send(Envelope::to(CLIENT, "the question waits"))?;
        wait_until(|| service.inbox.len() == 2);
        divide(service)
    });
    let (caller, _results) = stage.client.asker().calls();
    caller.start((), &[SERVICE], "[13, 1]", DAY);
    stage.mailbox.inbox.recv_timeout(BOUND).unwrap();

    stage.client.shutdown().unwrap();
    let builder = Server::builder(&stage.config, CLIENT).network(&stage.network).peer_timeout(DAY);
    (stage.mailbox, stage.client) = builder.start().unwrap();
    assert_eq!(stage.ask("[6, 3]").unwrap().msg, "2");
    stage.stop(running).unwrap();
}

#[test]
fn the_stop_takes_its_steps_in_order() {
    let stage = Stage::new();
    let (step, steps) = unbounded();
    let (release, gate) = bounded(0);
    let hook_step = step.clone();
    let service = stage.service().before_drain(move |_| {
        hook_step.send("before_drain begins".to_owned())?;
        Ok(gate.recv()?)
    });
    let running = Running::start(service, move |service| {
        let last_step = step.clone();
        service.every(DAY, move || {
            last_step.send("the thread ends".to_owned())?;
            Ok(service.outbox.send(Envelope::to(CLIENT, "last words"))?)
        });
        service.serve(|envelope| Ok(step.send(String::from_utf8(envelope.msg.to_vec())?)?));
        Ok(step.send("the closure ends".to_owned())?)
    });
    let next_step = || steps.recv_timeout(BOUND).unwrap();

    stage.deliver(["the service runs"]);
    assert_eq!(next_step(), "the service runs");
    stage.stop.request();
    assert_eq!(next_step(), "before_drain begins");
    stage.deliver(["messages still arrive"]);
    release.send(()).unwrap();
    running.result().unwrap();
    let rest: Vec<_> = steps.iter().collect();
    assert_eq!(rest, ["messages still arrive", "the closure ends", "the thread ends"]);
    assert_eq!(stage.mailbox.inbox.try_recv().unwrap().msg, "last words");
}

#[test]
fn the_drain_declines_the_waiting_questions_while_the_running_one_goes_on() {
    let mut stage = Stage::new();
    let (release, gate) = bounded(0);
    let running = Running::start(stage.service(), move |service| {
        service.serve(|question| {
            wait_until(|| service.inbox.len() == 3);
            service.outbox.send(Envelope::to(CLIENT, "the others wait"))?;
            wait_until(|| service.inbox.is_empty());
            gate.recv()?;
            Ok(service.asker.answer(&question, "first")?)
        });
        Ok(())
    });
    let (caller, results) = stage.client.asker().calls();
    for question in ["", "[1, 1]", "[2, 1]", "[3, 1]"] {
        caller.start((), &[SERVICE], question, DAY);
    }
    stage.mailbox.inbox.recv_timeout(BOUND).unwrap();
    stage.stop.request();
    release.send(()).unwrap();
    running.result().unwrap();

    stage.stop = Stop::new();
    let successor = Running::start(stage.service(), divide);
    for answer in ["first", "1", "2", "3"] {
        assert_eq!(results.recv_timeout(BOUND).unwrap().1.unwrap().msg, answer);
    }
    stage.stop(successor).unwrap();
}

/// A declined question would run again, at the next process.
#[test]
fn a_question_whose_handler_fails_during_the_stop_is_refused_and_not_declined() {
    for panics in [false, true] {
        let stage = Stage::new();
        let (release, gate) = bounded(0);
        let running = Running::start(stage.service(), move |service| {
            service.serve(|_| {
                service.outbox.send(Envelope::to(CLIENT, "the question runs"))?;
                gate.recv()?;
                assert!(!panics, "on purpose");
                Err("half done".into())
            });
            Ok(())
        });
        let (caller, results) = stage.client.asker().fail_fast().calls();
        wait_until(|| stage.client.diagnose(SERVICE).is_none());
        caller.start((), &[SERVICE], "pay", DAY);
        stage.mailbox.inbox.recv_timeout(BOUND).unwrap();
        stage.stop.request();
        stage.await_drain();
        release.send(()).unwrap();

        let reason = reason_of(results.recv_timeout(BOUND).unwrap().1);
        assert_eq!(reason, if panics { "the handler has panicked" } else { "half done" });
        assert_eq!(running.result().is_err(), panics);
    }
}

#[test]
fn a_stuck_before_drain_does_not_prevent_the_drain_and_is_named() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let (end, inbox_end) = bounded(1);
    let service = stage.service().stop_timeout(Duration::from_millis(200));
    let service = service.before_drain(move |_| Ok(gate.recv()?));
    let (running, log) = Running::start_with_log(service, move |service| {
        service.serve(|_| Ok(()));
        Ok(end.send(())?)
    });
    stage.deliver(["the service runs"]);
    stage.stop.request();
    inbox_end.recv_timeout(BOUND).unwrap();

    let stuck = "server 1 is stuck in `before_drain` at tests/service/threads.rs:";
    while !is_warning(&log.recv_timeout(BOUND).unwrap(), stuck) {}
    release.send(()).unwrap();
    let error = running.result().unwrap_err();
    assert!(error.to_string().starts_with("the stop has timed out"), "{error}");
}

#[test]
fn threads_that_empty_a_channel_or_a_buffer_get_the_whole_inbox() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let (written, file) = unbounded();
    let running = Running::start(stage.service(), move |service| {
        let buffer = Arc::new(Mutex::new(Vec::new()));
        let (queue, records) = unbounded();
        let written_too = written.clone();
        service.spawn(move || Ok(records.iter().try_for_each(|msg| written_too.send(msg))?));
        let batch = Arc::clone(&buffer);
        service.every(DAY, move || {
            Ok(batch.lock().unwrap().drain(..).try_for_each(|msg| written.send(msg))?)
        });
        gate.recv()?;
        service.serve(|envelope| {
            buffer.lock().unwrap().push(envelope.msg.clone());
            Ok(queue.send(envelope.msg)?)
        });
        Ok(())
    });
    stage.deliver(["record"; 1_000]);
    stage.stop.request();
    stage.await_drain();
    release.send(()).unwrap();
    running.result().unwrap();
    assert_eq!(file.len(), 2_000);
}

#[test]
fn a_closure_that_fails_declines_the_questions_and_reports_the_ordinary_messages() {
    let mut stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        wait_until(|| service.inbox.len() == 4);
        Err(io::Error::from(io::ErrorKind::StorageFull).into())
    });
    let (caller, results) = stage.client.asker().calls();
    caller.start((), &[SERVICE], "[6, 3]", BOUND);
    stage.deliver(["lost"; 2]);
    stage.mailbox.outbox.send(Envelope::to(SERVICE, "heartbeat").or_return()).unwrap();

    let error = running.result().unwrap_err();
    assert!(error.to_string().ends_with("; 2 messages in the inbox stayed unread"), "{error}");
    assert_matches!(error.report.unwrap().losses[..], [Loss::Unread { count: 2, .. }]);
    assert_eq!(Vec::from_iter(error.unread.iter().map(|envelope| &envelope.msg)), ["lost"; 2]);
    let cause = error.cause.unwrap().downcast::<io::Error>().unwrap();
    assert_eq!(cause.kind(), io::ErrorKind::StorageFull);
    stage.assert_has_stopped();

    stage.stop = Stop::new();
    let successor = Running::start(stage.service(), divide);
    assert_eq!(results.recv().unwrap().1.unwrap().msg, "2");
    stage.stop(successor).unwrap();
}

#[test]
fn a_panic_of_the_closure_is_resumed_after_the_stop() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        service.every(DAY, move || Ok(service.outbox.send(Envelope::to(CLIENT, "last words"))?));
        panic!("on purpose");
    });
    let payload = within_bound("the service ends", || running.0.join().unwrap_err());
    assert_eq!(payload.downcast_ref(), Some(&"on purpose"));
    assert_eq!(stage.mailbox.inbox.try_recv().unwrap().msg, "last words");
    stage.assert_has_stopped();
}

#[test]
fn an_error_whose_display_panics_counts_as_a_panic() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), |_| Err(Unprintable.into()));
    within_bound("the service ends", || running.0.join().unwrap_err());

    let stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        wait_until(|| service.inbox.len() == 2);
        service.serve(|_| Err(Unprintable.into()));
        Ok(())
    });
    stage.deliver(["work"]);
    let (caller, _results) = stage.client.asker().calls();
    caller.start((), &[SERVICE], "", BOUND);
    let error = running.result().unwrap_err().to_string();
    assert!(error.starts_with("the handler") && error.ends_with("panicked: on purpose"), "{error}");
}

#[test]
fn parallel_handlers_run_at_once_and_end_before_the_closure_goes_on() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        let meeting = Barrier::new(4);
        let handled = Mutex::new(0);
        service.serve_parallel(4, |_| {
            meeting.wait();
            *handled.lock().unwrap() += 1;
            Ok(())
        });
        assert_eq!(handled.into_inner()?, 100);
        Ok(())
    });
    stage.deliver(["work"; 100]);
    stage.stop(running).unwrap();
}

#[test]
fn a_handler_that_misses_the_deadline_is_named_and_the_closure_can_still_save() {
    let stage = Stage::new();
    let (release, gate) = bounded(0);
    let (save, saved) = bounded(1);
    let service = stage.service().stop_timeout(Duration::from_millis(100));
    let (running, log) = Running::start_with_log(service, move |service| {
        let mut handled = 0;
        service.serve(|_| {
            handled += 1;
            service.outbox.send(Envelope::to(CLIENT, "the handler runs"))?;
            Ok(gate.recv()?)
        });
        Ok(save.send(handled)?)
    });
    stage.deliver(["work"; 10]);
    stage.mailbox.inbox.recv_timeout(BOUND).unwrap();
    stage.stop.request();
    let stuck = "server 1 is stuck in the handler at tests/service/threads.rs:";
    while !is_warning(&log.recv_timeout(BOUND).unwrap(), stuck) {}

    release.send(()).unwrap();
    let error = running.result().unwrap_err().to_string();
    assert!(error.starts_with("the stop has timed out while it waited for the handler"), "{error}");
    assert!(error.contains("9 messages in the inbox stayed unread"), "{error}");
    assert_eq!(saved.recv(), Ok(1));
}

#[test]
fn a_long_stop_names_the_peer_that_it_waits_for() {
    let stage = Stage::new();
    let (running, log) = Running::start_with_log(stage.service(), |service| {
        // This is more than the client's inbox holds.
        Ok((0..5_000).try_for_each(|_| service.outbox.send(Envelope::to(CLIENT, "result")))?)
    });
    let names_peer = |state: &str| {
        state.starts_with("stopping; messages left: 0 in the inbox, ")
            && state.ends_with(" for peer 2")
    };
    while !log.recv_timeout(BOUND).unwrap()["state"].as_str().is_some_and(names_peer) {}
    assert_eq!(stage.mailbox.inbox.iter().take(5_000).count(), 5_000);
    running.result().unwrap();
}

#[test]
fn a_failure_ends_a_loop_that_waits_for_the_stop() {
    let stage = Stage::new();
    let stop = stage.stop.clone();
    let running = Running::start(stage.service(), move |service| {
        service.spawn(|| Err("disk full".into()));
        wait_until(|| stop.is_requested());
        Ok(())
    });
    let error = running.result().unwrap_err();
    assert!(error.to_string().ends_with("failed: disk full"), "{error}");
}

#[test]
fn a_service_whose_stop_has_come_does_not_start() {
    let stage = Stage::new();
    stage.stop.request();
    stage.service().run(|_| Err("the closure is called".into())).unwrap();
}

#[test]
fn a_second_run_with_the_stop_of_a_failed_one_fails_too() {
    let stage = Stage::new();
    stage.service().run(|_| Err("disk full".into())).unwrap_err();
    let error = stage.service().run(|_| Ok(())).unwrap_err();
    assert!(error.to_string().ends_with("give it a new `Stop`"), "{error}");
}

#[test]
fn a_failed_start_has_its_cause() {
    let service = Service::new(&Config::local(2), THREE, Stop::new());
    let error = service.run(|_| Ok(())).unwrap_err();
    assert!(error.cause.unwrap().is::<StartError>());
}

#[test]
fn a_returned_message_fails_the_run_unless_a_handler_is_declared_to_take_it() {
    for (has_handler, is_allowed) in [(false, false), (true, false), (false, true), (true, true)] {
        let stage = Stage::new();
        let (keep, kept) = unbounded();
        let mut service = stage.service();
        if has_handler {
            service = service.on_event(move |_, event| {
                if let Event::Returned { envelope, .. } = event {
                    keep.send(envelope.msg)?;
                }
                Ok(())
            });
        }
        if is_allowed {
            service = service.allow_returned();
        }
        let running = Running::start(service, |service| {
            service.outbox.send(Envelope::to(THREE, "to nobody"))?;
            // The outbox keeps the order, so the first message is back once this one has arrived.
            service.outbox.send(Envelope::to(CLIENT, "sent"))?;
            ignore_messages(service)
        });
        stage.mailbox.inbox.recv_timeout(BOUND).unwrap();

        match stage.stop(running) {
            Ok(()) => assert!(has_handler && is_allowed),
            Err(error) => {
                assert!(!has_handler || !is_allowed);
                assert!(error.to_string().starts_with("1 message to 3 returned"), "{error}");
            }
        }
        assert_eq!(kept.len(), usize::from(has_handler));
    }
}

#[test]
fn the_error_counts_the_messages_returned_before_the_stop_too_unless_that_is_allowed() {
    for (is_allowed, expected) in [(false, "3 messages to 3"), (true, "1 message to 3")] {
        let stage = Stage::new();
        let (note, returns) = unbounded();
        let mut service = stage.service().on_event(move |_, event| {
            if let Event::Returned { .. } = event {
                note.send(())?;
            }
            Ok(())
        });
        if is_allowed {
            service = service.allow_returned();
        }
        let running = Running::start(service, |service| {
            let send = || service.outbox.send(Envelope::to(THREE, "to nobody"));
            send()?;
            send()?;
            ignore_messages(service)?;
            Ok(send()?)
        });
        for _ in 0..2 {
            returns.recv_timeout(BOUND).unwrap();
        }
        let error = stage.stop(running).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}

#[test]
fn a_handler_of_events_can_tell_a_returned_order_from_a_heartbeat() {
    let stage = Stage::new();
    let (keep, kept) = unbounded();
    let service = stage.service().allow_returned().on_event(move |_, event| {
        if let Event::Returned { envelope, .. } = event {
            keep.send(envelope.is_ordinary())?;
        }
        Ok(())
    });
    let running = Running::start(service, |service| {
        service.outbox.send(Envelope::to(THREE, "order"))?;
        service.outbox.send(Envelope::to(THREE, "heartbeat").or_return())?;
        ignore_messages(service)
    });
    assert_eq!([(); 2].map(|()| kept.recv_timeout(BOUND).unwrap()), [true, false]);
    stage.stop(running).unwrap();
}

#[test]
fn an_error_in_the_handler_of_events_stops_the_service() {
    let stage = Stage::new();
    let service = stage.service().on_event(|_, event| Err(event.to_string().into()));
    let error = Running::start(service, ignore_messages).result().unwrap_err();
    assert_eq!(error.cause.unwrap().to_string(), "peer 2 is up");
}

#[test]
fn the_log_has_events_as_no_warnings_and_few_of_the_refusals() {
    let stage = Stage::new();
    let (running, log) = Running::start_with_log(stage.service(), divide);
    for _ in 0..100 {
        reason_of(stage.ask("[1, 0]"));
    }
    stage.stop(running).unwrap();

    let lines: Vec<Value> = log.try_iter().collect();
    let event = lines.iter().find(|line| line["event"] == "peer 2 is up").unwrap();
    assert_eq!(event["level"], "DEBUG");
    let refusal = "server 1 refuses a question of peer 2: division by zero";
    assert_eq!(lines.iter().filter(|line| is_warning(line, refusal)).count(), 10);
}
