//! A program whose output is blocked, or that cannot start threads.

use std::net::TcpStream;

use harness::{BlockedOutput, Process, Signal, Site, example, wait_until};
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{command, get, query};

/// Starts server 1 with a blocked stdout and stderr, and waits until it is ready. Also returns its
/// url.
fn start_blocked(site: &Site, program: &str, output: &BlockedOutput) -> (Process, String) {
    let mut server = site.server_command(example(program), 1, &["--drain", "0"]);
    server.env("RUST_LOG", "info,raft_service::requests=debug");
    let process = Process::spawn(server.stdout(output.stdio()).stderr(output.stdio()));
    let config = site.config();
    let address = config.info(config.pids()[0]).unwrap()["clients"].as_str().unwrap();
    wait_until(|| TcpStream::connect(address).is_ok());
    let url = format!("http://{address}");
    wait_until(|| get("/ready").send(&url).status == 200);
    (process, url)
}

#[test]
fn with_a_blocked_output_a_server_serves_and_ends_at_sigterm() {
    let site = Site::with_clients(1);
    let output = BlockedOutput::fill();
    let (mut process, url) = start_blocked(&site, "bookings", &output);
    query(&json!({"Stock": {"item": "seat"}})).send(&url).ok();
    process.signal(Signal::TERM);
    assert_eq!(process.finish().code, Some(0));
}

#[test]
fn with_a_blocked_output_a_server_exits_after_a_panic_in_apply() {
    let site = Site::with_clients(1);
    let output = BlockedOutput::fill();
    let (mut process, url) = start_blocked(&site, "panics", &output);
    let _client = command(&json!("a defect")).begin(&url);
    assert_eq!(process.finish().code, Some(1));
}

#[test]
fn a_panic_in_apply_goes_to_stderr() {
    let site = Site::with_clients(1);
    let [mut server] = site.start_service(example("panics"), [1], &[]);
    let _client = command(&json!("a defect")).begin(&server.url);
    let errors = server.process.finish().stderr.join("\n");
    assert!(
        errors.contains("panicked at crates/raft-service/tests/programs/panics.rs"),
        "{errors}"
    );
    assert!(errors.contains("a defect"), "{errors}");
}

#[test]
fn a_client_cannot_forge_a_line_of_the_log_through_a_panic() {
    let site = Site::with_clients(1);
    let [server] = site.start_service(example("panics"), [1], &[]);
    assert_eq!(query(&json!("a defect\nforged")).send(&server.url).status, 500);
    let lines = server.process.stdout.until("forged");
    assert!(lines.last().unwrap().contains("a request has panicked"), "{lines:#?}");
}

#[cfg(target_os = "linux")]
mod threads {
    use harness::ThreadLimit;
    use service_harness::Server;

    use super::*;

    #[test]
    fn a_server_with_too_few_threads_ends_with_an_error() {
        let site = Site::with_clients(1);
        let server = site.server_command(example("bookings"), 1, &[]);
        ThreadLimit::compile().assert_clean_failures(server, "waits for clients", 1);
    }

    #[test]
    fn a_local_cluster_with_too_few_threads_ends_with_an_error() {
        let site = Site::empty();
        let mut local = site.command(example("bookings"));
        local.args(["--local", "1"]).env("TMPDIR", site.directory());
        ThreadLimit::compile().assert_clean_failures(local, "Ctrl-C", 1);
    }

    #[test]
    fn a_server_connects_to_a_peer_without_a_further_thread() {
        for site in [Site::with_clients(2), Site::with_clients(2).with_keys()] {
            let limit = ThreadLimit::compile();
            let mut bookings = site.server_command(example("bookings"), 1, &[]);
            limit.apply(&mut bookings);
            let limited = Server::start(bookings);
            limit.set(0);
            let _peer = site.start_service(example("bookings"), [2], &[]);
            limited.await_ready();
        }
    }

    #[test]
    fn a_running_server_needs_no_further_thread() {
        let site = Site::with_clients(1);
        site.write("tokens", "the-token-of-a-writer");
        let limit = ThreadLimit::compile();
        let mut bookings = site.server_command(example("bookings"), 1, &["--tokens", "tokens"]);
        limit.apply(&mut bookings);
        let mut server = Server::start(bookings);
        limit.set(0);

        server.await_ready();
        site.write("tokens", "the-token-of-the-next-writer");
        server.process.stdout.until("has reloaded the tokens");
        let restock = command(&json!({"Restock": {"item": "seat", "count": 1}}));
        for request in [restock, query(&json!({"Stock": {"item": "seat"}})), get("/metrics")] {
            let request = request.header("authorization", "Bearer the-token-of-the-next-writer");
            assert_eq!(request.send(&server.url).status, 200);
        }
        server.process.signal(Signal::INT);
        assert_eq!(server.process.finish().code, Some(0));
    }
}
