//! The scenarios of the table. Each runs one program beside one peer.

use std::fs::File;
use std::io;

use harness::{BlockedOutput, Signal, Site, within_bound};

use crate::peer::{Peer, raft_message};
use crate::program::{FLOOD_LEN, Program, Running, flood};

pub fn survives_junk(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let mut running = program.start(&site);
    peer.deliver([Vec::new(), b"\xff\xfe\0\n".to_vec(), vec![b'['; 100_000]]);
    peer.deliver([raft_message("Unknown", 1), raft_message("Heartbeat", u64::MAX)]);
    running.assert_works(&peer);
    running.assert_stops_cleanly();
}

pub fn survives_a_flood(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let mut running = program.start(&site);
    peer.deliver(flood());
    running.assert_works(&peer);
    running.assert_stops_cleanly();
}

pub fn survives_a_restart_of_its_peer(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let mut running = program.start(&site);
    running.assert_works(&peer);
    peer.stop();
    running.process.stderr.until("peer 1 has stopped");

    let peer = Peer::start(&site);
    running.assert_works(&peer);
    running.assert_stops_cleanly();
}

pub fn loses_no_input_while_its_peer_restarts(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let mut running = program.start(&site);
    running.assert_works(&peer);
    peer.stop();
    running.process.stderr.until("peer 1 has stopped");
    running.feed_until_stalled(flood());

    // The peer's second process stops while lines are in flight.
    let peer = Peer::start(&site);
    let mut received = vec![peer.receive()];
    received.extend(peer.stop());

    let peer = Peer::start(&site);
    while received.len() < FLOOD_LEN {
        received.push(peer.receive());
    }
    running.assert_stops_cleanly();
    received.extend(peer.stop());
    let lines = received.into_iter().map(|envelope| envelope.msg);
    assert!(lines.eq(flood()), "a line was lost, repeated or reordered");
}

pub fn stops_beside_a_peer_that_never_reads(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start_stuck(&site);
    let mut running = program.start(&site);
    peer.deliver([printed_message()]);
    if program == Program::Producer {
        running.feed_until_stalled(flood());
        return fail_stop_once_its_stuck_peer_dies(
            running,
            peer,
            "stopped before the end of the input",
        );
    }
    stop_beside_an_unresponsive_peer(program, running);
}

/// The stop waits for a running peer without a limit, so this kills the peer once 8 s are over.
fn fail_stop_once_its_stuck_peer_dies(running: Running, peer: Peer, reason: &str) {
    running.process.signal(Signal::TERM);
    running.process.stderr.until("is still stopping");
    peer.server.abort();
    running.assert_stop_fails(reason);
}

pub fn stops_beside_a_dead_peer(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start_stuck(&site);
    let running = program.start(&site);
    peer.deliver([printed_message()]);
    peer.server.abort();
    running.process.stderr.until("is down");
    stop_beside_an_unresponsive_peer(program, running);
}

/// Only `producer` may fail this stop, because only its messages must arrive.
fn stop_beside_an_unresponsive_peer(program: Program, mut running: Running) {
    match program {
        Program::Service => running.assert_stops_cleanly(),
        Program::Producer => {
            running.feed_until_stalled(flood());
            running.assert_stop_fails("stopped before the end of the input");
        }
        Program::Election => {
            // By its third campaign, the program has sent several requests in vain.
            running.process.stdout.until("term 1003: campaigning");
            running.assert_stops_cleanly();
        }
    }
}

pub fn fails_its_stop_if_its_last_line_is_undelivered(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start_stuck(&site);
    let mut running = program.start(&site);
    running.write("the last line\n");
    running.end_input();
    running.process.stderr.until("has acknowledged nothing");
    fail_stop_once_its_stuck_peer_dies(running, peer, "peer 1 has not acknowledged 1 message");
}

pub fn handles_its_whole_inbox_before_it_stops(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let mut child = program.command(&site).spawn().unwrap();
    let output = child.stdout.take().unwrap();
    let running = program.adopt(child);
    // The output pipe holds only 64 KiB, so some of these messages stay in the inbox.
    peer.deliver(flood().take(100));
    running.process.signal(Signal::TERM);
    running.process.stderr.until("stopping");

    let printed = within_bound("the output ends", || io::read_to_string(output).unwrap());
    assert_eq!(printed.lines().count(), 100);
    running.assert_exits_with(0);
}

pub fn fails_if_its_handler_panics(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let (running, output) = start_with_blocked_output(program, &site);
    peer.deliver([printed_message()]);
    // `println!` panics if its output is closed.
    drop(output);
    let finished = running.assert_exits_with(program.failure_code());
    assert!(finished.text().contains("panicked"), "{finished:?}");
}

pub fn waits_for_a_handler_that_hangs(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let (running, _output) = start_with_blocked_output(program, &site);
    peer.deliver([printed_message()]);
    running.process.signal(Signal::TERM);
    running.process.stderr.until("is still stopping");
    running.process.stderr.until("stopping; waits for the handler at examples/service.rs:");
    running.process.signal(Signal::INT);
    running.assert_exits_with(130);
}

/// The server starts last, so a process that lacks threads has accepted no message.
#[cfg(target_os = "linux")]
pub fn loses_no_message_if_its_start_lacks_threads(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    peer.send("the only message");
    let limit = harness::ThreadLimit::compile();
    limit.assert_clean_failures(program.command(&site), "the only message", 1);
}

pub fn fails_if_its_input_is_unreadable(program: Program) {
    let site = Site::of(&[1, 2]);
    let directory = File::open(site.directory()).unwrap();
    let child = program.command(&site).stdin(directory).spawn().unwrap();
    let finished = program.adopt(child).assert_exits_with(1);
    assert!(finished.text().contains("Is a directory"), "{finished:?}");
}

/// Ctrl-C reaches a whole pipeline, so it also ends the program that writes the input. This is
/// repeated, because a race decides whether `producer` first notices its drain or the end of its
/// input.
pub fn fails_if_a_signal_also_ends_its_input(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    for signal in [Signal::INT, Signal::TERM].repeat(10) {
        let mut running = program.start(&site);
        running.assert_works(&peer);
        running.process.signal(signal);
        running.end_input();
        let finished = running.assert_exits_with(1);
        assert!(finished.text().contains("stopped before the end of the input"), "{finished:?}");
    }
}

/// The program that writes the input has got the signal too, in the middle of a line. This is
/// repeated for the same race.
pub fn does_not_send_a_line_that_a_signal_has_cut(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    for signal in [Signal::INT, Signal::TERM].repeat(5) {
        let mut running = program.start(&site);
        running.write("pay 1000000\npay 10");
        assert_eq!(peer.receive().msg, "pay 1000000");
        running.process.signal(signal);
        running.end_input();
        running.assert_exits_with(1);
    }
    assert_eq!(peer.stop(), []);
}

pub fn sends_a_last_line_without_a_newline(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let running = program.start(&site);
    running.write("pay 1\npay 2");
    running.assert_stops_cleanly();
    assert_eq!(peer.receive().msg, "pay 1");
    assert_eq!(peer.receive().msg, "pay 2");
}

pub fn sends_no_byte_order_mark_or_line_end(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site);
    let running = program.start(&site);
    running.write("\u{feff}pay 1\r\n");
    assert_eq!(peer.receive().msg, "pay 1");
    running.assert_stops_cleanly();
}

/// This is repeated, because a race decides whether a program takes one signal for two.
pub fn does_not_quit_at_the_first_ctrl_c(program: Program) {
    let site = Site::of(&[1, 2]);
    let _peer = Peer::start(&site);
    for _ in 0..10 {
        let running = program.start(&site);
        running.process.stderr.until("peer 1 is up");
        running.process.signal(Signal::INT);
        let has_input_left = program == Program::Producer;
        running.assert_exits_with(if has_input_left { 1 } else { 0 });
    }
}

pub fn quits_at_a_second_ctrl_c(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start_stuck(&site);
    let (mut running, _output) = start_with_blocked_output(program, &site);
    signal_twice(program, &mut running, &peer, Signal::INT);
    running.process.interrupt_until_exit();
    running.assert_exits_with(130);
}

pub fn ignores_a_second_sigterm(program: Program) {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start_stuck(&site);
    let (mut running, output) = start_with_blocked_output(program, &site);
    signal_twice(program, &mut running, &peer, Signal::TERM);
    // The program lives long enough to fail by itself, at its closed output or its dead peer.
    drop(output);
    peer.server.abort();
    running.assert_exits_with(program.failure_code());
}

/// Gives the program work that it cannot complete, so that the second signal arrives during its
/// stop.
fn signal_twice(program: Program, running: &mut Running, peer: &Peer, signal: Signal) {
    match program {
        Program::Producer => running.feed_until_stalled(flood()),
        _ => peer.deliver(vec![printed_message(); 10]),
    }
    running.process.signal(signal);
    running.process.stderr.until("stopping");
    running.process.signal(signal);
}

/// Starts a program whose handler hangs as soon as it prints.
fn start_with_blocked_output(program: Program, site: &Site) -> (Running, BlockedOutput) {
    let output = BlockedOutput::fill();
    let child = program.command(site).stdout(output.stdio()).spawn().unwrap();
    (program.adopt(child), output)
}

/// Returns a message that makes each program except `producer` print a line.
fn printed_message() -> String {
    raft_message("Heartbeat", 1_000)
}
