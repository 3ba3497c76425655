//! A server that cannot start threads. The tests of raft-service cover signals and blocked output.

use harness::{Site, ThreadLimit};
use service_harness::{Server, ServiceSite};

use crate::support::{PROGRAM, connect};

#[test]
fn a_server_with_too_few_threads_ends_with_an_error() {
    let site = Site::with_clients(1).with_keys();
    site.set_info("metrics", |_| "127.0.0.1:0".into());
    let server = site.server_command(PROGRAM, 1, &[]);
    ThreadLimit::compile().assert_clean_failures(server, "waits for clients", 1);
}

#[test]
fn without_further_threads_a_server_refuses_new_clients_and_serves_the_others() {
    let site = Site::with_clients(1);
    let limit = ThreadLimit::compile();
    let mut command = site.server_command(PROGRAM, 1, &[]);
    limit.apply(&mut command);
    let server = Server::start(command);
    let mut early = connect(&server);
    assert_eq!(early.send("INCR a"), ":1");

    limit.set(0);
    assert_eq!(connect(&server).receive(), "-ERR max number of clients reached");
    server.process.stdout.until("cannot start a thread for a client");
    assert_eq!(early.send("INCR a"), ":2");
}
