//! The replicas and the client of the README.

use harness::{BOUND, Site};

use crate::{
    ONE, Peer, README_WRITE_A_SERVICE_CLIENT as CLIENT, README_WRITE_A_SERVICE_REPLICA as REPLICA,
    THREE, stop,
};

#[test]
fn calls_fail_over_to_the_second_replica_and_return_to_the_first() {
    let site = Site::of(&[1, 2, 3]);
    let client = CLIENT.start(&site);
    let first = REPLICA.start_with(&site, &["1"]);
    first.stdout.until("dividing 84 by 2");
    let second = REPLICA.start_with(&site, &["2"]);
    let mut divisions = 1 + stop(first).len();

    second.stdout.until("dividing 84 by 2");
    let first = REPLICA.start_with(&site, &["1"]);
    first.stdout.until("dividing 84 by 2");
    divisions += 2;

    let mut log = client.stderr.unread();
    let quotients = stop(client);
    divisions += stop(first).len() + stop(second).len();
    assert_eq!(quotients, vec!["84 / 2 = 42"; divisions]);
    log.retain(|line| !line.starts_with("raft-cluster: "));
    assert!(log.is_empty(), "a call has failed: {log:?}");
}

#[test]
fn the_replica_survives_a_stray_message_and_refuses_bad_questions() {
    let site = Site::of(&[1, 2, 3]);
    let replica = REPLICA.start_with(&site, &["1"]);
    let peer = Peer::start(&site, THREE);
    peer.tell(ONE, "hello");

    let asker = peer.server.asker();
    let ask = |question| asker.ask(ONE, question, BOUND).map_err(|error| error.to_string());
    assert!(ask("[1, 0]").unwrap_err().contains("division by zero"));
    assert!(ask("junk").unwrap_err().contains("refused"));
    assert_eq!(ask("[84, 2]").unwrap().msg, "42");
    stop(replica);
}

#[test]
fn the_client_survives_a_stray_message_and_a_failed_call_and_asks_once_more_as_it_stops() {
    let site = Site::of(&[1, 2, 3]);
    let client = CLIENT.start(&site);
    let replica = Peer::start(&site, ONE);
    let asker = replica.server.asker();
    replica.tell(THREE, "hello");
    asker.refuse(&replica.receive(), "out of order").unwrap();
    client.stderr.until("out of order");

    // The client waits in this call when the signal comes, so only its stop can cause the next one.
    let question = replica.receive();
    client.signal(harness::Signal::INT);
    client.stderr.until("stopping");
    asker.answer(&question, "42").unwrap();
    asker.answer(&replica.receive(), "43").unwrap();
    client.stdout.until("84 / 2 = 43");
    crate::await_success(client);
}
