//! The programs of `docs/pipelines.md`.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::Write;

use harness::{BOUND, Process, Signal, Site, wait_until};
use raft_cluster::Envelope;

use crate::{
    ONE, PIPELINES_A_MIDDLE_STAGE_FILTER as FILTER,
    PIPELINES_A_MIDDLE_STAGE_SENDER as SENDER_TO_FILTER,
    PIPELINES_LIMITS_OF_THESE_PROGRAMS_SENDER as DROPPING_SENDER,
    PIPELINES_SAVE_WHAT_IS_UNDELIVERED_RELAY as RELAY_WITH_TIMEOUT,
    PIPELINES_WITH_CALLS_RECEIVER as RECEIVER, PIPELINES_WITH_CALLS_SENDER as SENDER,
    PIPELINES_WITH_MESSAGES_RELAY as RELAY, PUBLIC_UMASK, Peer, Program, THREE, TWO,
    assert_private, await_success, stop,
};

/// An offset in the input, and the checksum of the bytes before it.
type Position = (u64, u32);

/// Returns the position at the end of a short input.
fn end_of(input: &str) -> Position {
    (input.len() as u64, crc32fast::hash(input.as_bytes()))
}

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
    // About once in a thousand stops, the record of the blocked `send` vanishes, as the page says.
    // A relay that forgot that record would lose it in each of these stops.
    assert!((0..3).any(|_| count_records_missing_after_failed_stop() == 0));
}

/// Lets the relay's stop give up, and checks that it saves all records in order, except one at most.
fn count_records_missing_after_failed_stop() -> usize {
    let site = Site::of(&[1, 2, 3]);
    let mut relay = RELAY.start_after(PUBLIC_UMASK, &site);
    let source = Peer::start(&site, ONE);
    let sink = Peer::start(&site, THREE);
    relay.stderr.until("peer 3 is up");
    sink.server.shutdown().unwrap();
    let records = overfill_relay(&source);
    relay.signal(Signal::TERM);

    let finished = relay.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("in the inbox stayed unread"), "{}", finished.text());
    assert_private(&site.path("undelivered.log"));
    let file = site.read("undelivered.log");
    let saved = Vec::from_iter(file.lines());
    let missing = records.len().checked_sub(saved.len()).expect("no record is saved twice");
    assert!(missing <= 1, "{missing} records are missing");
    let gap = saved.iter().zip(&records).take_while(|(saved, sent)| saved == sent).count();
    assert!(saved[gap..] == records[gap + missing..]);
    missing
}

#[test]
fn a_relay_with_a_timeout_saves_its_records_behind_a_running_sink_that_takes_none() {
    let site = Site::of(&[1, 2, 3]);
    let mut relay = RELAY_WITH_TIMEOUT.start(&site);
    let source = Peer::start(&site, ONE);
    let sink = Peer::start(&site, THREE);
    let records = overfill_relay(&source);
    relay.signal(Signal::TERM);
    assert_eq!(relay.finish().code, Some(1));

    let file = site.read("undelivered.log");
    let saved = HashSet::<_>::from_iter(file.lines().map(str::as_bytes));
    let delivered = HashSet::<_>::from_iter(sink.mailbox.inbox.try_iter().map(|it| it.msg));
    let is_missing = |record: &&[u8]| !saved.contains(record) && !delivered.contains(*record);
    let missing = records.iter().map(String::as_bytes).filter(is_missing).count();
    // The page says why one record can vanish.
    assert!(missing <= 1, "{missing} records are missing");
}

fn append(site: &Site, bytes: &[u8]) {
    let mut input = File::options().append(true).create(true).open(site.path("input.log")).unwrap();
    input.write_all(bytes).unwrap();
}

/// Returns the lines of all committed batches, in order.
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
    let ask = |start: &str, end: &str, lines: &[&str]| {
        let batch = (end_of(start), end_of(end), lines);
        sender.server.asker().ask_json::<Position>(THREE, &batch, BOUND)
    };
    let mut receiver = RECEIVER.start(&site);
    let stored_end = end_of("a\n");
    assert_eq!(ask("", "a\n", &["a"]).unwrap(), stored_end);
    assert_eq!(ask("", "a\nb\n", &["a", "b"]).unwrap(), stored_end);
    assert_eq!(ask("a\nb\n", "a\nb\nc\n", &["c"]).unwrap(), stored_end);
    assert_eq!(ask("x\n", "x\nb\n", &["b"]).unwrap(), stored_end);

    receiver.kill();
    site.write("stored/.new", "half of a long batch");
    let receiver = RECEIVER.start(&site);
    wait_until(|| ask("", "a\n", &["a"]).is_ok_and(|end| end == stored_end));
    assert_eq!(ask("a\n", "a\nb\nc\n", &["b", "c"]).unwrap(), end_of("a\nb\nc\n"));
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
    let expect = |start: &str, lines: &[&str]| {
        let question = receiver.receive();
        let batch: (Position, Position, Vec<String>) = question.parse_json().unwrap();
        assert_eq!((batch.0, batch.1), (end_of(start), end_of("a\nb\n")));
        assert_eq!(batch.2, lines);
        question
    };
    asker.refuse(&expect("", &["a", "b"]), "disk full").unwrap();
    asker.answer_json(&expect("", &["a", "b"]), &end_of("a\n")).unwrap();
    expect("a\n", &["b"]);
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
    for new_file in ["c\n", "c\nd\n", "c\nd\ne\n"] {
        site.write("input.log", new_file);
        assert_fails("input.log: this is not the file whose lines the receiver has stored");
    }
    stop(receiver);
    assert_eq!(stored(&site), "a\nb\n");
}

#[test]
fn a_running_sender_fails_at_a_rotation_instead_of_going_on_in_the_middle_of_the_new_file() {
    let site = Site::of(&[1, 2, 3]);
    let monday = "monday\n".repeat(1_000);
    site.write("input.log", &monday);
    let receiver = RECEIVER.start(&site);
    let mut sender = SENDER.start(&site);
    wait_until(|| stored(&site) == monday);
    fs::rename(site.write("new.log", "friday\n".repeat(1_500)), site.path("input.log")).unwrap();

    let finished = sender.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("this is not the file"), "{}", finished.text());
    stop(receiver);
    assert!(stored(&site) == monday);
}

#[test]
fn a_sender_that_drops_whole_batches_goes_on_with_the_later_lines() {
    let site = Site::of(&[1, 2, 3]);
    let unsendable_line = [&[0xff; 99_999][..], b"\n"].concat();
    append(&site, b"first\n");
    append(&site, &unsendable_line.repeat(30));
    append(&site, b"last\n");
    let processes = vec![DROPPING_SENDER.start(&site), RECEIVER.start(&site)];
    wait_until(|| stored(&site) == "first\nlast\n");
    stop_all_at_once(processes);
}

/// Starts a second receiver after `clean_up`, and checks that it waits until the first has exited.
fn assert_early_receiver_waits(clean_up: fn(&Site)) {
    let site = Site::of(&[1, 2, 3]);
    append(&site, b"a\n");
    let sender = SENDER.start(&site);
    let old = RECEIVER.start(&site);
    wait_until(|| stored(&site) == "a\n");
    clean_up(&site);
    let new = RECEIVER.start(&site);
    new.stderr.until("waiting for another process to release stored/.lock");
    append(&site, b"b\n");
    wait_until(|| stored(&site) == "a\nb\n");
    stop(old);

    append(&site, b"c\n");
    wait_until(|| stored(&site).ends_with("c\n"));
    stop_all_at_once(vec![sender, new]);
    assert_eq!(stored(&site), "a\nb\nc\n");
}

#[test]
fn a_receiver_that_starts_early_waits_for_the_last_batch_of_its_predecessor() {
    assert_early_receiver_waits(|_| {});
}

#[test]
fn a_receiver_waits_for_its_predecessor_although_a_cleanup_has_deleted_the_lock_file() {
    assert_early_receiver_waits(|site| fs::remove_file(site.path("stored/.lock")).unwrap());
}

/// That is all that a receiver on another machine holds, if the folder is on NFS.
#[test]
fn a_receiver_waits_for_a_process_that_locks_only_the_file() {
    let site = Site::of(&[1, 2, 3]);
    append(&site, b"a\n");
    fs::create_dir(site.path("stored")).unwrap();
    let lock = File::create(site.path("stored/.lock")).unwrap();
    lock.lock().unwrap();
    let receiver = RECEIVER.start(&site);
    receiver.stderr.until("waiting for another process to release stored/.lock");

    lock.unlock().unwrap();
    let sender = SENDER.start(&site);
    wait_until(|| stored(&site) == "a\n");
    stop_all_at_once(vec![sender, receiver]);
}

#[test]
fn only_the_owner_can_read_the_stored_lines() {
    let site = Site::of(&[1, 2, 3]);
    append(&site, b"secret\n");
    let processes = vec![SENDER.start(&site), RECEIVER.start_after(PUBLIC_UMASK, &site)];
    wait_until(|| stored(&site) == "secret\n");
    stop_all_at_once(processes);
    for entry in fs::read_dir(site.path("stored")).unwrap() {
        assert_private(&entry.unwrap().path());
    }
}

#[test]
fn the_receiver_refuses_files_whose_names_have_no_checksum_and_leaves_them_unchanged() {
    let site = Site::of(&[1, 2, 3]);
    fs::create_dir(site.path("stored")).unwrap();
    let name = "stored/00000000000000000002";
    site.write(name, "a\n");

    let finished = RECEIVER.start(&site).finish();
    assert_eq!(finished.code, Some(1));
    let cause = format!("{name} is not named after a position");
    assert!(finished.text().contains(&cause), "{}", finished.text());
    fs::remove_file(site.path("stored/.lock")).unwrap();
    assert_eq!(fs::read_dir(site.path("stored")).unwrap().count(), 1);
    assert_eq!(site.read(name), "a\n");
}

#[test]
fn the_command_of_the_page_prints_more_stored_files_than_a_command_line_can_name() {
    let page = include_str!("../../../../docs/pipelines.md");
    let (before, _) = page.split_once("` prints all lines in order").unwrap();
    let (_, command) = before.rsplit_once('`').unwrap();
    let site = Site::empty();
    fs::create_dir(site.path("stored")).unwrap();
    site.write("stored/.new", "an uncommitted batch\n");
    let lines = Vec::from_iter((0..5_000).map(|number| number.to_string()));
    for line in &lines {
        site.write(&format!("stored/{line:0>20}-1234567890"), format!("{line}\n"));
    }

    // On Linux, this small stack limits the arguments of a program to 128 KiB.
    let script = format!("ulimit -s 512; {command}");
    let shell = Process::spawn(site.command("sh").args(["-c", &script]));
    assert!(await_success(shell) == lines);
}
