//! A service in a real process meets one mishap. Its ledger shows what it has handled, and its exit
//! status whether anything was lost.

use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use harness::{BOUND, Finished, Process, Signal, Site, wait_until};
use raft_cluster::{BoxError, Bytes, Envelope, Mailbox, Pid, Results, Scope, Server, Service};

use crate::process::{DEFAULT_STOP_VARIABLE, command, complaints, divert_to, entries};
use crate::{ONE, THREE, TWO};

const SERVICE: Pid = ONE;
const CLIENT: Pid = TWO;
/// A replica of the service, which does not run until a test starts it.
const SPARE: Pid = THREE;

/// Sets the program's `stop_timeout`, in seconds.
const TIMEOUT_VARIABLE: &str = "SERVICE_TIMEOUT";
/// Makes the program wait for a line on stdin before it calls `run`.
const SETUP_VARIABLE: &str = "SERVICE_SETUP";

/// Writes each message to its ledger on stdout, unless the message is an order to misbehave.
fn program(mut service: Service, _: Pid) -> Result<(), BoxError> {
    if let Ok(seconds) = env::var(TIMEOUT_VARIABLE) {
        service = service.stop_timeout(Duration::from_secs(seconds.parse()?));
    }
    if env::var(SETUP_VARIABLE).is_ok() {
        println!("setting up");
        io::stdin().lines().next();
    }
    let service =
        service.options(|server| server.linger(Duration::from_millis(500)).window(1 << 20));
    service.run(|service| {
        service.serve(|envelope| handle(service, &envelope));
        println!("saved");
        Ok(())
    })?;
    Ok(())
}

fn handle(service: Scope, envelope: &Envelope) -> Result<(), BoxError> {
    let text = String::from_utf8(envelope.msg.to_vec())?;
    match text.split_once(' ').unwrap_or((&text, "")) {
        ("block", count) => {
            let count = count.parse()?;
            wait_until(|| service.inbox.len() >= count);
            println!("blocked");
            io::stdin().lines().next();
        }
        ("fail", _) => return Err("as ordered".into()),
        ("panic", _) => panic!("as ordered"),
        ("fail-thread", _) => service.spawn(|| Err("as ordered".into())),
        ("hang-thread", _) => service.spawn(|| hang()),
        ("forward", _) => service.outbox.send(Envelope::to(SPARE, text))?,
        ("flush", _) => {
            service.flusher.flush(SPARE, BOUND)?;
            println!("flushed");
        }
        _ => println!("handled {text}"),
    }
    Ok(())
}

fn hang() -> ! {
    loop {
        thread::park();
    }
}

/// The program as a process, and a client within the test.
struct Stage {
    service: Process,
    mailbox: Mailbox,
    client: Server,
    site: Site,
}

impl Stage {
    fn new(variables: &[(&str, &str)]) -> Self {
        Self::of(program, variables)
    }

    fn of(program: fn(Service, Pid) -> Result<(), BoxError>, variables: &[(&str, &str)]) -> Self {
        divert_to(program);
        let site = Site::of(&[1, 2, 3, 4, 5, 6, 7]);
        let service = Process::spawn(command(&site, SERVICE).envs(variables.iter().copied()));
        let (mailbox, client) = start(&site, CLIENT);
        Self { service, mailbox, client, site }
    }

    fn send(&self, messages: impl IntoIterator<Item = impl Into<Bytes>>) {
        for message in messages {
            self.mailbox.outbox.send(Envelope::to(SERVICE, message)).unwrap();
        }
    }

    /// Sends messages, and waits until they have entered the inbox.
    fn deliver(&self, messages: impl IntoIterator<Item = impl Into<Bytes>>) {
        self.send(messages);
        self.client.flush(SERVICE, BOUND).unwrap();
    }

    /// Blocks the handler until [`release`](Self::release), and fills the inbox with `order`, 100
    /// messages and 10 questions. Returns the results of the calls.
    fn queue_behind(&self, order: &'static str) -> Results<()> {
        self.deliver(["block 111", order]);
        self.deliver(numbers(100));
        let results = ask(&self.client, 10);
        self.service.stdout.until("blocked");
        results
    }

    fn release(&self) {
        self.service.write_line("");
    }

    fn begin_stop(&self, signal: Signal) {
        self.service.signal(signal);
        self.service.stderr.until("stopping");
    }

    /// Starts the spare, and checks that it gets the questions of all these calls.
    fn assert_spare_answers(&self, calls: &[Results<()>], count: usize) {
        let (mailbox, spare) = start(&self.site, SPARE);
        let asker = spare.asker();
        for _ in 0..count {
            asker.answer(&mailbox.inbox.recv_timeout(BOUND).unwrap(), "").unwrap();
        }
        let answerers: Vec<_> =
            calls.iter().flatten().map(|((), result)| result.unwrap().from).collect();
        assert_eq!(answerers, vec![SPARE; count]);
    }

    #[track_caller]
    fn assert_exits_with(&mut self, code: i32) -> Finished {
        let finished = self.service.finish();
        assert_eq!(finished.code, Some(code), "{finished:#?}");
        if code == 0 {
            assert!(complaints(&finished.stderr, SERVICE).is_empty(), "{finished:#?}");
        }
        finished
    }
}

fn start(site: &Site, pid: Pid) -> (Mailbox, Server) {
    Server::builder(&site.config(), pid).peer_timeout(BOUND).start().unwrap()
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Starts calls that can go to the service or to the spare.
fn ask(client: &Server, count: usize) -> Results<()> {
    let (caller, results) = client.asker().calls();
    for _ in 0..count {
        caller.start((), &[SERVICE, SPARE], "question", BOUND);
    }
    results
}

/// Checks that the ledger has the 100 messages in order, and that the program has saved its state
/// afterwards. Returns how many questions it has handled.
#[track_caller]
fn assert_complete(finished: &Finished) -> usize {
    let (questions, messages): (Vec<_>, Vec<_>) =
        entries(&finished.stdout, "handled").into_iter().partition(|text| *text == "question");
    assert_eq!(messages, numbers(100));
    assert_eq!(finished.stdout.last().unwrap(), "saved");
    questions.len()
}

/// Checks that the last line on stderr has all these parts.
#[track_caller]
fn assert_last_words(finished: &Finished, parts: &[&str]) {
    let line = finished.stderr.last().unwrap();
    assert!(parts.iter().all(|part| line.contains(part)), "{finished:#?}");
}

#[test]
fn a_stop_with_900_queued_questions_fails_no_call_and_loses_no_message() {
    let mut stage = Stage::new(&[]);
    stage.deliver(["block 1000"]);
    // One server has at most 256 questions under way to a peer.
    let clients = [4, 5, 6, 7].map(|pid| start(&stage.site, Pid::new(pid)));
    let calls = clients.each_ref().map(|(_, client)| ask(client, 225));
    stage.deliver(numbers(100));
    stage.service.stdout.until("blocked");

    stage.begin_stop(Signal::TERM);
    stage.assert_spare_answers(&calls, 900);
    stage.release();
    assert_eq!(assert_complete(&stage.assert_exits_with(0)), 0);
}

#[test]
fn an_error_in_the_handler_loses_only_its_message() {
    let mut stage = Stage::new(&[]);
    let _calls = stage.queue_behind("fail");
    stage.release();

    let finished = stage.assert_exits_with(1);
    assert_complete(&finished);
    assert_last_words(
        &finished,
        &["the handler at tests/service/mishaps.rs:", "peer 2", "failed: as ordered"],
    );
}

#[test]
fn a_panic_in_the_handler_loses_only_its_message_and_moves_the_questions_on() {
    let mut stage = Stage::new(&[]);
    let calls = stage.queue_behind("panic");
    stage.release();

    let finished = stage.assert_exits_with(1);
    assert_eq!(assert_complete(&finished), 0);
    assert_last_words(
        &finished,
        &["the handler at tests/service/mishaps.rs:", "panicked: as ordered"],
    );
    stage.assert_spare_answers(&[calls], 10);
}

#[test]
fn a_failing_thread_stops_the_service_and_loses_nothing() {
    let mut stage = Stage::new(&[]);
    let _calls = stage.queue_behind("fail-thread");
    stage.release();

    let finished = stage.assert_exits_with(1);
    assert_complete(&finished);
    assert_last_words(
        &finished,
        &["the thread at tests/service/mishaps.rs:", "failed: as ordered"],
    );
}

#[test]
fn a_stuck_handler_is_named_and_fails_no_waiting_call() {
    let mut stage = Stage::new(&[(TIMEOUT_VARIABLE, "6")]);
    let calls = stage.queue_behind("never handled");
    stage.begin_stop(Signal::TERM);

    let finished = stage.assert_exits_with(1);
    assert_last_words(
        &finished,
        &[
            "stuck in the handler at tests/service/mishaps.rs:",
            "101 messages in the inbox stayed unread",
        ],
    );
    stage.assert_spare_answers(&[calls], 10);
}

#[test]
fn a_stuck_thread_is_named_and_cannot_keep_the_process_alive() {
    let mut stage = Stage::new(&[(TIMEOUT_VARIABLE, "1")]);
    stage.deliver(["hang-thread"]);
    stage.deliver(numbers(100));
    let handled = stage.service.stdout.until("handled 99");
    assert_eq!(entries(&handled, "handled"), numbers(100));
    stage.begin_stop(Signal::TERM);

    let finished = stage.assert_exits_with(1);
    assert_eq!(finished.stdout, ["saved"]);
    assert_last_words(&finished, &["stuck in the thread at tests/service/mishaps.rs:"]);
}

#[test]
fn the_default_stop_of_a_failed_service_saves_and_then_exits_despite_a_stuck_thread() {
    let mut stage = Stage::new(&[(DEFAULT_STOP_VARIABLE, "")]);
    stage.deliver(["hang-thread"]);
    let _calls = stage.queue_behind("fail");
    stage.release();
    stage.service.stderr.until("gives up its stop, because the service has failed");

    let finished = stage.assert_exits_with(1);
    assert_complete(&finished);
    assert_last_words(&finished, &["exits the process", "stuck in the thread at tests/service/"]);
}

#[test]
fn the_default_stop_outlasts_a_call_that_times_out_and_exits_with_0() {
    fn program(service: Service, _: Pid) -> Result<(), BoxError> {
        Ok(service.run(|service| {
            service.serve(|_| Ok(()));
            service.asker.ask(CLIENT, "ping", Duration::from_millis(500)).unwrap_err();
            io::stdin().lines().next();
            println!("saved");
            Ok(())
        })?)
    }
    let mut stage = Stage::of(program, &[(DEFAULT_STOP_VARIABLE, "")]);
    stage.deliver(["hello"]);
    stage.begin_stop(Signal::TERM);
    // The next line of the stop follows any deadline of 8 s.
    stage.service.stderr.until("is still stopping");
    stage.service.stderr.until("stopping; waits for the closure");
    stage.release();
    assert_eq!(stage.assert_exits_with(0).stdout.last().unwrap(), "saved");
}

#[test]
fn a_thread_that_hangs_with_the_lock_that_the_closure_needs_is_named_and_ends_the_process() {
    fn program(service: Service, _: Pid) -> Result<(), BoxError> {
        static STATE: Mutex<()> = Mutex::new(());
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            service.every(Duration::ZERO, || {
                let _state = STATE.lock().unwrap();
                println!("locked");
                hang()
            });
            service.serve(|_| Ok(()));
            let _state = STATE.lock().unwrap();
            Ok(())
        })?)
    }
    let mut stage = Stage::of(program, &[]);
    stage.service.stdout.until("locked");
    stage.begin_stop(Signal::TERM);

    assert_last_words(
        &stage.assert_exits_with(1),
        &[
            "stuck in the thread at tests/service/mishaps.rs:",
            "and the closure of `run` at tests/service/mishaps.rs:",
        ],
    );
}

#[test]
fn a_stuck_loop_over_the_inbox_is_named_and_ends_the_process() {
    fn program(service: Service, _: Pid) -> Result<(), BoxError> {
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            service.inbox.recv()?;
            println!("stuck");
            hang()
        })?)
    }
    let mut stage = Stage::of(program, &[]);
    stage.deliver(numbers(10));
    stage.service.stdout.until("stuck");
    stage.begin_stop(Signal::TERM);

    assert_last_words(
        &stage.assert_exits_with(1),
        &[
            "stuck in the closure of `run` at tests/service/mishaps.rs:",
            "9 messages in the inbox stayed unread",
        ],
    );
}

/// Checks that a program saves its state although its work outlasts the stop. The program
/// must work on its first message until the deadline.
fn assert_saves_after_the_deadline(program: fn(Service, Pid) -> Result<(), BoxError>) {
    let mut stage = Stage::of(program, &[]);
    stage.deliver(numbers(100));
    stage.service.stdout.until("working");
    stage.begin_stop(Signal::TERM);

    let finished = stage.assert_exits_with(1);
    assert_eq!(finished.stdout, ["saved"]);
    assert_last_words(
        &finished,
        &["Error: the stop has timed out", "99 messages in the inbox stayed unread"],
    );
}

#[test]
fn a_loop_over_the_inbox_ends_at_the_deadline_so_that_the_closure_can_save() {
    assert_saves_after_the_deadline(|service, _| {
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            for _envelope in service.inbox {
                wait_until(|| service.inbox.len() == 99);
                println!("working");
                wait_until(|| service.inbox.is_empty());
            }
            println!("saved");
            Ok(())
        })?)
    });
}

#[test]
fn a_closure_can_save_after_serve_has_used_the_whole_timeout() {
    assert_saves_after_the_deadline(|service, _| {
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            service.serve(|_| {
                println!("working");
                // The client never takes these, so this lasts until the server gives up.
                while service.outbox.send(Envelope::to(CLIENT, vec![0; 1_000])).is_ok() {}
                Ok(())
            });
            println!("saved");
            Ok(())
        })?)
    });
}

/// Checks that the calls move on to the spare, although the program never reads its inbox.
fn assert_unread_questions_move_on(program: fn(Service, Pid) -> Result<(), BoxError>) {
    let mut stage = Stage::of(program, &[]);
    stage.deliver(numbers(100));
    let calls = ask(&stage.client, 200);
    stage.service.stdout.until("queued");
    stage.service.signal(Signal::TERM);

    let finished = stage.assert_exits_with(1);
    assert_last_words(&finished, &["100 messages in the inbox stayed unread"]);
    stage.assert_spare_answers(&[calls], 200);
}

#[test]
fn a_setup_that_outlasts_the_stop_fails_no_waiting_call() {
    assert_unread_questions_move_on(|service, _| {
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            wait_until(|| service.inbox.len() == 300);
            println!("queued");
            hang()
        })?)
    });
}

#[test]
fn a_closure_that_fails_and_leaves_a_stuck_thread_fails_no_waiting_call() {
    assert_unread_questions_move_on(|service, _| {
        Ok(service.stop_timeout(Duration::from_millis(100)).run(|service| {
            service.spawn(|| hang());
            wait_until(|| service.inbox.len() == 300);
            println!("queued");
            Err("the setup has failed".into())
        })?)
    });
}

#[test]
fn a_dead_peer_fails_the_stop_by_the_messages_that_it_lacks() {
    let mut stage = Stage::new(&[]);
    let (_sink, spare) = start(&stage.site, SPARE);
    stage.deliver(["forward", "flush"]);
    stage.service.stdout.until("flushed");
    spare.abort();
    stage.service.stderr.until("is down");
    stage.deliver(["forward"; 3]);
    stage.deliver(numbers(100));
    stage.begin_stop(Signal::TERM);

    let finished = stage.assert_exits_with(1);
    assert_complete(&finished);
    assert_last_words(&finished, &["peer 3 has not acknowledged 3 messages"]);
}

#[test]
fn a_forwarder_fails_if_an_outage_has_returned_its_messages() {
    let mut stage = Stage::new(&[]);
    let (_old_sink, spare) = start(&stage.site, SPARE);
    stage.service.stderr.until("peer 3 is up");
    drop(spare);
    // This is more than the window holds.
    stage.deliver(vec![format!("forward {}", "x".repeat(200_000)); 20]);
    let warning = stage.service.stderr.after("is losing messages");
    assert!(warning.contains("linger") && warning.contains("OnOutage::Wait"), "{warning}");

    let (sink, _spare) = start(&stage.site, SPARE);
    sink.inbox.recv_timeout(BOUND).unwrap();
    stage.deliver(["last"]);
    stage.service.stdout.until("handled last");
    stage.begin_stop(Signal::TERM);
    let finished = stage.assert_exits_with(1);
    let lost = 20 - 1 - sink.inbox.len();
    assert_last_words(&finished, &[&format!("{lost} messages to 3 returned")]);
}

#[test]
fn signals_during_the_start_lose_no_message() {
    let mut stage = Stage::new(&[(SETUP_VARIABLE, "")]);
    stage.send(numbers(100));
    stage.service.stdout.until("setting up");
    stage.service.signal(Signal::TERM);
    stage.release();
    let mut ledger = stage.assert_exits_with(0).stdout;

    // Now the signal races with the start of the server.
    for signal in [Signal::TERM, Signal::INT].repeat(5) {
        stage.service = Process::spawn(command(&stage.site, SERVICE).env(SETUP_VARIABLE, ""));
        stage.service.stdout.until("setting up");
        stage.release();
        stage.service.signal(signal);
        ledger.extend(stage.assert_exits_with(0).stdout);
    }

    stage.service = Process::spawn(&mut command(&stage.site, SERVICE));
    stage.deliver(["100"]);
    stage.begin_stop(Signal::TERM);
    ledger.extend(stage.assert_exits_with(0).stdout);
    assert_eq!(entries(&ledger, "handled"), numbers(101));
}

#[test]
fn a_second_sigterm_loses_nothing() {
    let mut stage = Stage::new(&[]);
    let _calls = stage.queue_behind("block 0");
    stage.begin_stop(Signal::TERM);
    stage.service.signal(Signal::TERM);
    stage.release();
    stage.release();
    assert_complete(&stage.assert_exits_with(0));
}

#[test]
fn a_further_ctrl_c_quits_at_once_but_not_within_a_second_of_the_first() {
    let mut stage = Stage::new(&[]);
    let _calls = stage.queue_behind("never handled");
    let began = Instant::now();
    stage.service.interrupt_until_exit();
    assert!(began.elapsed() >= Duration::from_secs(1));
    stage.service.stderr.until("stopping; press Ctrl-C");
    stage.assert_exits_with(130);
}
