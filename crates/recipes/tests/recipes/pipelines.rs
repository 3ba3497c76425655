//! The programs of `docs/pipelines.md`.

use std::fs::{self, File};
use std::io::Write;

use harness::{BOUND, Process, Signal, Site, wait_until};
use raft_cluster::Envelope;

use crate::{
    ONE, PIPELINES_A_MIDDLE_STAGE_FILTER as FILTER,
    PIPELINES_A_MIDDLE_STAGE_SENDER as SENDER_TO_FILTER, PIPELINES_WITH_CALLS_RECEIVER as RECEIVER,
    PIPELINES_WITH_CALLS_SENDER as SENDER, PIPELINES_WITH_MESSAGES_RELAY as RELAY, Peer, Program,
    THREE, TWO, await_success, stop,
};

/// Sends more records to the relay than its send window and its outbox hold, and returns them.
fn overfill_relay(source: &Peer) -> Vec<String> {
    let records = Vec::from_iter((0..7_000).map(|number| format!("{number:4000}")));
    for record in &records {
        source.mailbox.outbox.send(Envelope::to(TWO, record.clone())).unwrap();
    }
    source.server.flush(TWO, BOUND).unwrap();
    records
}

#[test]
fn the_relay_passes_on_all_three_queues_in_its_stop() {
    let site = Site::of(&[1, 2, 3]);
    let relay = RELAY.start(&site);
    let source = Peer::start(&site, ONE);
    let sink = Peer::start(&site, THREE);
    let records = overfill_relay(&source);
    relay.signal(Signal::TERM);
    relay.stderr.until("stopping");
    for record in records {
        assert!(sink.receive().msg == record);
    }
    await_success(relay);
    assert!(!site.path("undelivered.log").exists());
}

#[test]
fn the_relay_saves_every_record_in_order_if_its_stop_gives_up() {
    let site = Site::of(&[1, 2, 3]);
    let mut relay = RELAY.start(&site);
    let source = Peer::start(&site, ONE);
    let sink = Peer::start(&site, THREE);
    relay.stderr.until("peer 3 is up");
    sink.server.shutdown().unwrap();
    let records = overfill_relay(&source);
    relay.signal(Signal::TERM);

    let finished = relay.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("in the inbox stayed unread"), "{}", finished.text());
    assert!(site.read("undelivered.log").lines().eq(records));
}

fn append(site: &Site, bytes: &[u8]) {
    let mut input = File::options().append(true).create(true).open(site.path("input.log")).unwrap();
    input.write_all(bytes).unwrap();
}

/// Returns what `cat stored/*` prints.
fn stored(site: &Site) -> String {
    let Ok(entries) = fs::read_dir(site.path("stored")) else { return String::new() };
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()));
    names.sort();
    let names = names.iter().map(|name| name.to_str().unwrap());
    let visible = names.filter(|name| !name.starts_with('.'));
    visible.map(|name| site.read(&format!("stored/{name}"))).collect()
}

/// Kills each program in turn while the input grows, and then all at once. Checks that the receiver
/// stores exactly the lines that should pass.
fn assert_survives_crashes(programs: &[Program], should_pass: fn(&str) -> bool) {
    let site = Site::of(&[1, 2, 3]);
    let level = |number| if number % 7 == 0 { "DEBUG" } else { "INFO" };
    let lines = (0..60_000).map(|number| format!("{} Zürich {number:80}\n", level(number)));
    let input = String::from_iter(lines);
    let expected = String::from_iter(input.split_inclusive('\n').filter(|it| should_pass(it)));

    // The input ends within a line after each piece, and once within a character.
    let (first, rest) = input.as_bytes().split_at(input.find('ü').unwrap() + 1);
    append(&site, first);
    let start_all = || Vec::from_iter(programs.iter().map(|program| program.start(&site)));
    let mut processes = start_all();
    for (round, piece) in rest.chunks(rest.len() / 12 + 1).enumerate() {
        let (before_crash, after_crash) = piece.split_at(piece.len() / 2);
        let stored_before = stored(&site).len();
        append(&site, before_crash);
        // The crash thus races with the answer to a commit.
        wait_until(|| stored(&site).len() > stored_before);
        let victim = round % programs.len();
        assert_eq!(processes[victim].kill().code(), None, "the program has ended by itself");
        append(&site, after_crash);
        processes[victim] = programs[victim].start(&site);
    }
    for process in &mut processes {
        process.kill();
    }

    let processes = start_all();
    wait_until(|| stored(&site).ends_with(" 59999\n"));
    stop_all_at_once(processes);
    assert!(stored(&site) == expected, "a line was lost, repeated or changed");
}

fn stop_all_at_once(processes: Vec<Process>) {
    // Only a process that has started handles the signal.
    for process in &processes {
        process.stderr.until("is up");
    }
    for process in &processes {
        process.signal(Signal::TERM);
    }
    for process in processes {
        await_success(process);
    }
}

#[test]
fn each_line_of_a_growing_file_is_stored_once_although_both_sides_crash() {
    assert_survives_crashes(&[SENDER, RECEIVER], |_| true);
}

#[test]
fn a_middle_stage_may_crash_too() {
    let programs = [SENDER_TO_FILTER, FILTER, RECEIVER];
    assert_survives_crashes(&programs, |line| line.starts_with("INFO"));
}

#[test]
fn the_receiver_commits_only_a_batch_that_begins_at_its_end_also_after_a_crash() {
    let site = Site::of(&[1, 2, 3]);
    let sender = Peer::start(&site, ONE);
    let ask = |start: u64, end: u64, lines: &[&str]| {
        sender.server.asker().ask_json::<u64>(THREE, &(start, end, lines), BOUND)
    };
    let mut receiver = RECEIVER.start(&site);
    assert_eq!(ask(0, 2, &["a"]).unwrap(), 2);
    assert_eq!(ask(0, 4, &["a", "b"]).unwrap(), 2);
    assert_eq!(ask(4, 6, &["c"]).unwrap(), 2);

    receiver.kill();
    site.write("stored/.new", "half of a long batch");
    let receiver = RECEIVER.start(&site);
    wait_until(|| ask(0, 2, &["a"]).is_ok_and(|end| end == 2));
    assert_eq!(ask(2, 6, &["b", "c"]).unwrap(), 6);
    stop(receiver);
    assert_eq!(stored(&site), "a\nb\nc\n");
}

#[test]
fn the_sender_repeats_a_failed_call_goes_on_from_each_answer_and_ends_its_retries_at_the_stop() {
    let site = Site::of(&[1, 2, 3]);
    append(&site, b"a\nb\nhalf a li");
    let receiver = Peer::start(&site, THREE);
    let asker = receiver.server.asker();
    let sender = SENDER.start(&site);
    let expect = |start: u64, lines: &[&str]| {
        let question = receiver.receive();
        let batch: (u64, u64, Vec<String>) = question.parse_json().unwrap();
        assert_eq!((batch.0, batch.1), (start, 4));
        assert_eq!(batch.2, lines);
        question
    };
    asker.refuse(&expect(0, &["a", "b"]), "disk full").unwrap();
    asker.answer_json(&expect(0, &["a", "b"]), &2).unwrap();
    expect(2, &["b"]);
    receiver.server.shutdown().unwrap();
    sender.stderr.until("the batch at 2 will be sent again");
    stop(sender);
}

#[test]
fn the_sender_fails_at_an_input_that_it_cannot_follow() {
    let site = Site::of(&[1, 2, 3]);
    let receiver = RECEIVER.start(&site);
    let assert_fails = |cause: &str| {
        let finished = SENDER.start(&site).finish();
        assert_eq!(finished.code, Some(1));
        assert!(finished.text().contains(cause), "{}", finished.text());
    };
    site.write("input.log", b"a\n\xff\n");
    assert_fails("input.log: the line at byte 2 is not UTF-8");

    site.write("input.log", "a\nb\n");
    let sender = SENDER.start(&site);
    wait_until(|| stored(&site) == "a\nb\n");
    stop(sender);
    site.write("input.log", "c\n");
    assert_fails("input.log: the file is shorter");
    stop(receiver);
    assert_eq!(stored(&site), "a\nb\n");
}
