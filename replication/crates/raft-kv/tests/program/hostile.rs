//! Clients without a password, and clients that try to exhaust the server.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use harness::{Signal, Site, free_address, loopback_host, wait_until};
use serde_json::json;
use service_harness::{Server, ServiceSite};

use crate::support::{PROGRAM, connect, refusal, start};

const NOAUTH: &str = "-NOAUTH Authentication required.";
const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

/// Creates the key `big`, with almost the largest value.
const CREATE_BIG: &str = "SETRANGE big 7999999 x";

fn start_with_password(site: &Site, options: &[&str]) -> Server {
    site.write("password", "the-long-password\n");
    start(site, &[&["--password-file", "password"], options].concat())
}

#[test]
fn only_the_password_gives_access() {
    let site = Site::with_clients(1);
    let server = start_with_password(&site, &[]);
    let mut client = connect(&server);
    for request in
        ["AUTH the-long-passwor", "AUTH other the-long-password", "HELLO 3 AUTH default x"]
    {
        assert_eq!(client.first_line(request), WRONGPASS);
    }
    for request in ["SET a 1", "GET a", "PING", "INFO", "KEYS *", "MULTI", "WATCH a", "HELLO 3"] {
        assert_eq!(client.first_line(request), NOAUTH);
    }
    // The server does not even parse the arguments.
    for request in ["SET a 1 WRONG", "SCAN x", "SELECT 1"] {
        assert_eq!(client.first_line(request), NOAUTH);
    }
    // The larger limits apply to the very next request of a pipeline.
    let value = "x".repeat(10_000);
    assert_eq!(client.send(&format!("AUTH the-long-password;GET a;SET a {value}")), "+OK $-1 +OK");

    let replies = connect(&server).send("HELLO 3 SETNAME me AUTH default the-long-password;GET b");
    assert!(replies.starts_with("%7 ") && replies.ends_with(" _"), "{replies}");
}

#[test]
fn a_client_without_the_password_gets_few_and_small_requests() {
    let site = Site::with_clients(1);
    let server = start_with_password(&site, &[]);
    let error = connect(&server).first_line("*3000");
    assert!(error.contains("unauthenticated multibulk length"), "{error}");

    let mut client = connect(&server);
    for _ in 0..32 {
        assert_eq!(client.first_line("AUTH guess"), WRONGPASS);
    }
    assert_eq!(client.first_line("AUTH the-long-password"), NOAUTH);
    assert_eq!(client.receive(), "");

    // An empty request gets no reply, but it takes the server's time.
    for empty in [";", "*0;"] {
        let pipeline = empty.repeat(32) + "AUTH the-long-password";
        assert_eq!(connect(&server).first_line(&pipeline), NOAUTH);
    }
}

#[test]
fn idle_connections_without_the_password_lock_nobody_out() {
    let site = Site::with_clients(1);
    let server = start_with_password(&site, &["--max-clients", "3"]);
    let mut early = connect(&server);
    assert_eq!(early.send("AUTH the-long-password"), "+OK");
    let mut idle: Vec<_> = (0..10).map(|_| connect(&server)).collect();
    assert_eq!(connect(&server).send("AUTH the-long-password;INCR a"), "+OK :1");
    assert_eq!(early.send("INCR a"), ":2");
    assert_eq!(idle[0].receive(), "");
}

#[test]
fn a_short_password_is_refused_and_not_shown() {
    let site = Site::with_clients(1);
    site.write("password", "# production\nhunter2\n");
    let error = refusal(&site, &["--password-file", "password"]);
    assert!(error.contains("line 2 has fewer than 16 characters"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
}

#[test]
fn the_passwords_follow_their_file_unless_it_is_refused() {
    let site = Site::with_clients(1);
    let server = start_with_password(&site, &[]);
    let log_in = |password| connect(&server).first_line(&format!("AUTH {password}"));

    site.write("password", "the-next-password\n");
    wait_until(|| log_in("the-next-password") == "+OK");
    assert_eq!(log_in("the-long-password"), WRONGPASS);

    site.write("password", "short\n");
    server.process.signal(Signal::HUP);
    server.process.stdout.until("line 1 has fewer than 16 characters");
    assert_eq!(log_in("the-next-password"), "+OK");
}

#[test]
fn a_url_beyond_loopback_needs_keys_or_the_option_insecure_peers() {
    let site = Site::with_clients(1);
    let port = free_address().port();
    site.edit_entries(|_, entry| {
        entry["url"] = json!(format!("server-1.test:{port}"));
        entry["listen"] = json!(format!("{}:{port}", loopback_host()));
    });
    for options in [&[][..], &["--insecure"]] {
        let error = refusal(&site, options);
        assert!(error.contains("--insecure-peers"), "{error}");
    }
    start(&site, &["--insecure-peers"]);
    start(&site.with_keys(), &[]);
}

#[test]
fn beyond_loopback_the_server_needs_a_password_or_insecure() {
    let site = Site::with_clients(1);
    site.set_info("clients", |_| json!("0.0.0.0:0"));
    let error = refusal(&site, &[]);
    assert!(error.contains("--password-file"), "{error}");

    let insecure = start(&site, &["--insecure"]);
    assert!(insecure.url.starts_with("0.0.0.0:"));
    drop(insecure);
    let protected = start_with_password(&site, &[]);
    assert!(protected.url.starts_with("0.0.0.0:"));
}

#[test]
fn the_server_must_own_its_data_directory() {
    let site = Site::with_clients(1);
    let data = site.data(1);
    // Kubernetes gives this mode to all directories of a volume with `fsGroup`.
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o2770)).unwrap();
    assert_eq!(connect(&start(&site, &[])).send("INCR a"), ":1");

    if !rustix::process::geteuid().is_root() {
        return;
    }
    chown(&data, Some(12_345), None).unwrap();
    let error = refusal(&site, &[]);
    assert!(error.contains("chown"), "{error}");
}

#[test]
fn a_costly_pattern_ends_with_an_error() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    client.send(&format!("SET {} 1", "a".repeat(60_000)));
    let error = client.send(&format!("KEYS *{}b", "a".repeat(10_000)));
    assert!(error.contains("takes too long"), "{error}");
}

#[test]
fn a_large_command_is_applied_once_and_in_order() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    client.send(CREATE_BIG);
    let replies = client.send("INCR a;MULTI;INCR a;APPEND big y;EXEC;INCR a;GETRANGE big -2 -1");
    assert_eq!(replies, ":1 +OK +QUEUED +QUEUED *2 :2 :8000001 :3 $2 xy");

    let replies = client.send("MULTI;INCR a;COPY big b;COPY big c;COPY big d;EXEC");
    assert!(replies.ends_with("nothing was applied; split it"), "{replies}");
    assert_eq!(client.send("GET a;DBSIZE"), "$1 3 :2");
}

#[cfg(target_os = "linux")]
#[test]
fn clients_that_never_read_take_bounded_memory_and_stop_nobody() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    client.send(CREATE_BIG);
    let before = server.process.peak_mebibytes();

    // The replies to the reads share the stored value. Those to the transactions are copies.
    let pipelines = ["GET big;".repeat(8), "MULTI;GET big;GET big;EXEC;".repeat(8)];
    let mut idle = Vec::new();
    for pipeline in pipelines.iter().cycle().take(32) {
        let mut client = connect(&server);
        client.write(pipeline);
        idle.push(client);
    }
    assert_eq!(client.send("INCR a"), ":1");
    // Each of these waits in line behind the others, so the server must disconnect those.
    for _ in 0..2 {
        assert_eq!(client.send("GETEX big").len(), "$8000000 ".len() + 8_000_000);
    }
    let growth = server.process.peak_mebibytes() - before;
    assert!(growth < 512, "the server has grown by {growth} MiB");
}

#[test]
fn a_server_announces_its_stop_while_a_slow_client_delays_it() {
    let site = Site::with_clients(1);
    let mut command = site.server_command(PROGRAM, 1, &[]);
    command.env("RUST_LOG", "info");
    let server = Server::start(command);
    let mut client = connect(&server);
    client.send(CREATE_BIG);
    assert_eq!(client.first_line(&["GET big"; 8].join(";")), "$8000000");
    server.process.signal(Signal::TERM);
    server.process.stdout.until("the server is about to stop");
}
