//! Signals to one server, and to the program that writes its input.

use std::io::{self, Write};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use harness::{BOUND, Finished, Process, Signal, Site};
use raft_cluster::{Pid, Server};
use signal_hook::consts::SIGINT;
use signal_hook::flag;

use crate::support::{RunNode, start_with_hanging_read};

#[test]
fn an_interrupted_server_reports_what_was_not_delivered() {
    for signal in [Signal::INT, Signal::TERM] {
        let site = Site::of(&[1, 2]);
        let mut server = site.server(1, &["--linger=0.2"]);
        server.signal(signal);
        let Finished { code, stdout, stderr } = server.finish();
        assert_eq!(code, Some(1), "{stdout:#?} {stderr:#?}");
        // There may be further warnings, for example if a busy machine lets the drain time out.
        for text in ["node: leaving; interrupt again", "peer 2 has not acknowledged 1 message"] {
            let count = stderr.iter().filter(|line| line.contains(text)).count();
            assert_eq!(count, 1, "{text}: {stderr:#?}");
        }
        let last = stdout.last().unwrap();
        assert!(last.starts_with("server 1 has ended: "), "{stdout:#?}");
        assert!(last.ends_with(" 0 received, 1 undelivered"), "{stdout:#?}");
    }
}

#[test]
fn a_leaving_server_still_shows_events_and_ignores_sighup_and_a_second_sigterm() {
    let site = Site::of(&[1, 2, 3]);
    let mut first = site.server(1, &["--linger=3600"]);
    first.signal(Signal::TERM);
    first.stderr.until("interrupt again");
    first.signal(Signal::HUP);
    first.signal(Signal::TERM);
    let _second = site.server(2, &[]);
    first.stdout.until("peer 2 is up");
    // Server 1 waits until server 3 acknowledges its greeting.
    let _third = site.server(3, &[]);
    let Finished { code, stdout, .. } = first.finish();
    assert_eq!(code, Some(0), "{stdout:#?}");
    assert!(!stdout.iter().any(|line| line.contains("read its configuration")), "{stdout:#?}");
}

#[test]
fn a_further_interrupt_ends_at_once_but_not_within_a_second_of_the_first() {
    let site = Site::of(&[1, 2]);
    let mut server = site.server(1, &["--linger=3600"]);
    let began = Instant::now();
    server.interrupt_until_exit();
    assert!(began.elapsed() >= Duration::from_secs(1));
    assert_eq!(server.finish().code, Some(130));
}

#[test]
fn ctrl_c_ends_a_node_whose_first_read_hangs() {
    // A script's background jobs ignore SIGINT, and `node` would inherit that from this test. A
    // handler is not inherited, so install one that acts like the default.
    flag::register_conditional_default(SIGINT, Arc::new(AtomicBool::new(true))).unwrap();
    for mode in ["--pid=1", "--all"] {
        let site = Site::of(&[1, 2]);
        let (mut node, _fifo) = start_with_hanging_read(&site, &mut site.node_command(&[mode]));
        node.signal(Signal::INT);
        assert_eq!(node.finish().code, None);
    }
}

#[test]
fn with_stay_a_server_outlives_its_peers_and_ends_at_a_signal() {
    let site = Site::of(&[1, 2]);
    let mut stays = site.server(1, &["--stay"]);
    for _ in 0..2 {
        let mut leaves = site.server(2, &["--stay", "--linger=20"]);
        stays.stdout.until("peer 2 to all: hello there");
        leaves.signal(Signal::TERM);
        stays.stdout.until("peer 2 has stopped");
        assert_eq!(leaves.finish().code, Some(0));
    }
    stays.signal(Signal::TERM);
    assert_eq!(stays.finish().code, Some(0));
}

#[test]
fn an_interrupt_ends_a_server_that_finishes_beside_a_stalled_peer() {
    let site = Site::of(&[1, 2]);
    let config = site.config();
    let peer = Server::builder(&config, Pid::new(2)).inbox_capacity(0);
    let (_unread, peer) = peer.start().unwrap();
    let mut server = site.node(&["--pid=1", "--idle-timeout=0", "--linger=0.2"]);
    server.stdout.until("messages wait for it");
    server.signal(Signal::TERM);

    let Finished { code, stdout, stderr } = server.finish();
    assert_eq!(code, Some(1), "{stdout:#?} {stderr:#?}");
    let error = "node: server 1 may have lost messages: peer 2 has not acknowledged 1 message";
    assert_eq!(stderr.last().unwrap(), error);
    assert_eq!(stdout.last().unwrap(), "server 1 has ended: 0 received, 1 undelivered");
    peer.shutdown().unwrap();
}

/// Ends the input of `node --stdin` within a line, just after `signal`. Checks that the peer does
/// not get that line, and returns how `node` has ended.
fn cut_a_line(signal: Signal) -> Finished {
    let site = Site::of(&[1, 2]);
    let (mailbox, peer) = Server::start(&site.config(), Pid::new(2)).unwrap();
    drop(mailbox.outbox);
    let mut command = site.node_command(&["--pid=1", "--stdin", "--linger=60"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut node = Process::adopt(child);
    input.write_all(b"pay 1000000\npay 10").unwrap();
    for text in ["hello there", "pay 1000000"] {
        assert_eq!(mailbox.inbox.recv_timeout(BOUND).unwrap().msg, text);
    }

    node.signal(signal);
    drop(input);
    let finished = node.finish();
    peer.drain(BOUND);
    assert_eq!(mailbox.inbox.iter().next(), None);
    finished
}

/// Ctrl-C reaches a whole pipeline, so it also ends the program that writes the input. This is
/// repeated, because a race decides whether `node` first notices the signal or the end of its input.
#[test]
fn a_line_that_an_interrupt_has_cut_is_not_sent() {
    for signal in [Signal::INT, Signal::TERM].repeat(10) {
        let Finished { code, stderr, .. } = cut_a_line(signal);
        assert_eq!(code, Some(0), "{stderr:#?}");
    }
}

/// A closed terminal sends SIGHUP to the whole pipeline.
#[test]
fn a_line_that_a_hangup_may_have_cut_is_not_sent_and_is_an_error() {
    let finished = cut_a_line(Signal::HUP);
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.text().contains("its last line has no line end"), "{finished:?}");
}

#[test]
fn a_hangup_during_the_first_read_may_have_cut_a_line_too() {
    let site = Site::of(&[1]);
    let config = site.read("config.json");
    let (input, mut writer) = io::pipe().unwrap();
    let mut command = site.node_command(&["--pid=1", "--stdin", "--stay"]);
    let (mut node, mut fifo) = start_with_hanging_read(&site, command.stdin(input));
    writer.write_all(b"pay 10").unwrap();
    node.signal(Signal::HUP);
    drop(writer);
    site.configure(&config);
    fifo.write_all(config.as_bytes()).unwrap();
    drop(fifo);

    node.stderr.until("its last line has no line end");
    node.signal(Signal::TERM);
    assert_eq!(node.finish().code, Some(1));
}

#[test]
fn without_a_signal_the_last_line_of_a_pipe_needs_no_line_end() {
    let site = Site::of(&[1, 2]);
    let (mailbox, _peer) = Server::start(&site.config(), Pid::new(2)).unwrap();
    drop(mailbox.outbox);
    let mut command = site.node_command(&["--pid=1", "--stdin", "--linger=60"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"pay 10").unwrap();
    let _node = Process::adopt(child);
    for text in ["hello there", "pay 10"] {
        assert_eq!(mailbox.inbox.recv_timeout(BOUND).unwrap().msg, text);
    }
}
