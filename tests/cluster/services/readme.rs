//! The README's service, as a process. The test is its peer.

use std::fs;

use harness::{BOUND, Process, Signal, Site, example};
use raft_cluster::{Envelope, Event};

use crate::support::{ONE, TWO, await_event, builder, receive, start};

fn start_service(site: &Site) -> Process {
    Process::spawn(site.command(example("service")).arg("2"))
}

#[test]
fn the_example_is_the_service_of_the_readme() {
    let example = fs::read_to_string("examples/service.rs").unwrap();
    let (_comment, code) = example.split_once("\n\n").unwrap();
    assert!(fs::read_to_string("README.md").unwrap().contains(code));
}

#[test]
fn sigterm_ends_the_service_quietly() {
    let site = Site::of(&[1, 2]);
    let (mailbox, server) = start(builder(&site.config(), ONE));
    let mut service = start_service(&site);
    assert_eq!(server.asker().ask(TWO, "hello", BOUND).unwrap().msg, "HELLO");
    mailbox.outbox.send(Envelope::to(TWO, "an order")).unwrap();
    service.stdout.until("an order");

    service.signal(Signal::TERM);
    let finished = service.finish();
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert!(!finished.text().contains("raft-cluster:"), "{finished:?}");
    assert_eq!(receive(&mailbox).msg, "thanks");
}

/// Otherwise two such services would thank each other for ever.
#[test]
fn the_service_does_not_confirm_a_confirmation() {
    let site = Site::of(&[1, 2]);
    let (mailbox, _server) = start(builder(&site.config(), ONE));
    let mut service = start_service(&site);
    mailbox.outbox.send(Envelope::to(TWO, "thanks")).unwrap();
    mailbox.outbox.send(Envelope::to(TWO, "an order")).unwrap();
    service.stdout.until("an order");

    service.signal(Signal::TERM);
    assert_eq!(service.finish().code, Some(0));
    assert_eq!(mailbox.inbox.len(), 1);
}

#[test]
fn a_panic_in_the_handler_ends_the_service() {
    let site = Site::of(&[1, 2]);
    let (mailbox, server) = start(builder(&site.config(), ONE));
    let mut child = site.command(example("service")).arg("2").spawn().unwrap();
    // `println!` panics if its pipe is closed.
    drop(child.stdout.take());
    let mut service = Process::adopt(child);
    assert_eq!(server.asker().ask(TWO, "hello", BOUND).unwrap().msg, "HELLO");

    mailbox.outbox.send(Envelope::to(TWO, "an order")).unwrap();
    assert_eq!(service.finish().code, Some(101));
    await_event(&server, |event| matches!(event, Event::Left { finished: false, .. }));
}

#[test]
fn a_stuck_peer_fails_the_stop_of_the_service() {
    let site = Site::of(&[1, 2]);
    let (mailbox, _server) = start(builder(&site.config(), ONE).inbox_capacity(0));
    let mut service = start_service(&site);
    mailbox.outbox.send(Envelope::to(TWO, "an order")).unwrap();
    service.stdout.until("an order");

    service.signal(Signal::TERM);
    let finished = service.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("peer 1 has not acknowledged 1 message"), "{finished:?}");
}
