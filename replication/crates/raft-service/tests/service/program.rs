//! The whole program: its options, its output, its signals and its exit codes.

use std::fs::{self, File};
use std::process::Command;

use harness::{Process, Signal, Site, example, free_address, loopback_host};
use raft_replica::{RequestId, backup};
use serde_json::{Value, json};
use service_harness::ServiceSite;
use service_harness::http::{Connection, await_watchers, command, get, query, watch};

#[test]
fn the_commands_that_local_prints_work_as_they_stand() {
    let site = Site::with_clients(1);
    let mut bookings = site.command(example("bookings"));
    bookings.args(["--local", "3"]).env("TMPDIR", site.directory());
    let mut process = Process::spawn(&mut bookings);
    let lines = process.stdout.until("Ctrl-C");
    let script: Vec<_> = lines.iter().filter(|line| line.contains("curl")).cloned().collect();
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", &script.join("\n")]).env("no_proxy", "*").output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let results: Vec<Value> = output.lines().map(|line| line.parse().unwrap()).collect();

    let [restocked, repeated, booked, _cancelled, stock, bookings] = &results[..] else {
        panic!("{lines:#?}");
    };
    assert_eq!(*restocked, json!({"Ok": {"Restocked": {"stock": 1}}}));
    assert_eq!(repeated, restocked);
    assert_eq!(*stock, json!({"Stock": 0}));
    let booking = booked["Ok"]["Booked"]["booking"].as_str().unwrap();
    assert_eq!(*bookings, json!({"Bookings": {booking: "example"}}));

    process.signal(Signal::TERM);
    assert_eq!(process.finish().code, Some(0));
    assert_eq!(fs::read_dir(site.directory()).unwrap().count(), 1, "only config.json stays");
}

#[test]
fn a_local_cluster_ends_with_its_terminal_and_deletes_its_data() {
    let site = Site::empty();
    let mut bookings = site.command(example("bookings"));
    let mut process =
        Process::spawn(bookings.args(["--local", "2"]).env("TMPDIR", site.directory()));
    process.stdout.until("Ctrl-C");
    process.signal(Signal::HUP);
    assert_eq!(process.finish().code, Some(0));
    assert_eq!(fs::read_dir(site.directory()).unwrap().count(), 0);
}

#[test]
fn a_local_cluster_from_a_backup_reproduces_a_panic_or_stops_short_of_it() {
    let site = Site::with_clients(1);
    let [mut server] = site.start_service(example("panics"), [1], &[]);
    let _request = command(&json!("poison")).begin(&server.url);
    let report = server.process.finish().text();
    let (_, rest) = report.split_once("has panicked at entry ").unwrap();
    let index: String = rest.chars().take_while(char::is_ascii_digit).collect();
    backup::from_directory(&site.data(1), File::create(site.path("backup")).unwrap()).unwrap();

    let from_backup = |options: &[&str]| {
        let mut panics = site.command(example("panics"));
        panics.args(["--local=2", "--from=backup"]).args(options);
        Process::spawn(panics.env("TMPDIR", site.directory()))
    };
    let replay = from_backup(&[]).finish();
    assert_eq!(replay.code, Some(1));
    assert!(replay.text().contains(&format!("has panicked at entry {index}")), "{replay:#?}");
    from_backup(&["--before", &index]).stdout.until("Ctrl-C");
}

#[test]
fn a_server_logs_the_caller_of_a_command_that_panics() {
    let site = Site::with_clients(1);
    site.write("tokens", "token-of-a-writer name=ada");
    let [mut server] = site.start_service(example("panics"), [1], &["--tokens", "tokens"]);
    let id = RequestId::new();
    let poison = command(&json!("poison")).header("Authorization", "Bearer token-of-a-writer");
    let _request = poison.header("Idempotency-Key", id).begin(&server.url);

    let report = server.process.finish().text();
    let (_, rest) = report.split_once("panicked at entry ").unwrap();
    let index: String = rest.chars().take_while(char::is_ascii_digit).collect();
    let fields = format!(r#"caller="ada" request_id={id} index={index}"#);
    assert!(report.contains(&fields), "{report}");
}

#[test]
fn after_sigterm_a_server_ends_its_watches_and_answers_what_has_arrived() {
    let site = Site::with_clients(1);
    let [mut server] = site.start_service(example("bookings"), [1], &["--drain", "0"]);
    let url = server.url.clone();
    let stock = json!({"Stock": {"item": "seat"}});
    let restock = command(&json!({"Restock": {"item": "seat", "count": 3}})).to_bytes();
    let (beginning, end) = restock.split_at(restock.len() - 1);

    let mut idle = Connection::open(&url);
    let mut writer = Connection::open(&url);
    writer.write(beginning).unwrap();
    let first = query(&stock).send(&url);
    let mut watcher = watch(&stock, first.header("etag"), 300).begin(&url);
    await_watchers(&url, 1);

    server.process.signal(Signal::TERM);
    assert_eq!(watcher.response().unwrap().problem(), "503 unavailable");
    idle.await_end();
    writer.write(end).unwrap();
    assert_eq!(writer.response().unwrap().ok(), json!({"Ok": {"Restocked": {"stock": 3}}}));
    server.process.stdout.until("server 1 has stopped");
    assert_eq!(server.process.finish().code, Some(0));

    server.restart();
    server.await_ready();
    assert_eq!(query(&stock).send(&url).ok(), json!({"Stock": 3}));
}

#[test]
fn the_address_for_monitoring_needs_no_token_and_has_no_api() {
    let site = Site::with_clients(1);
    site.set_info("metrics", |_| json!("127.0.0.1:0"));
    site.write("tokens", "token-of-a-writer");
    let mut bookings = site.server_command(example("bookings"), 1, &["--tokens", "tokens"]);
    let process = Process::spawn(&mut bookings);
    let url = process.stdout.after("the metrics are also at ");
    assert_eq!(get("/metrics").send(&url).status, 200);
    assert_eq!(query(&json!({"Stock": {"item": "seat"}})).send(&url).status, 404);
}

#[test]
fn a_misspelt_setting_gets_a_warning() {
    let site = Site::with_clients(1);
    site.set_info("metric", |_| json!("127.0.0.1:0"));
    let process = Process::spawn(&mut site.server_command(example("bookings"), 1, &[]));
    process.stdout.until("ignores the field `metric`");
}

#[test]
fn a_port_above_65535_gets_a_warning() {
    let site = Site::with_clients(1);
    let port = u32::from(free_address().port()) + 65_536;
    site.edit_entries(|_, entry| entry["url"] = json!(format!("{}:{port}", loopback_host())));
    let process = Process::spawn(&mut site.server_command(example("bookings"), 1, &[]));
    process.stdout.until(&format!("port {port} in `url` is above 65535"));
}

#[test]
fn a_failed_start_exits_with_1_and_wrong_use_with_2() {
    let site = Site::with_clients(1);
    let run = |pid, options| {
        Process::spawn(&mut site.server_command(example("bookings"), pid, options)).finish()
    };
    let unlisted = run(2, &[]);
    assert_eq!(unlisted.code, Some(1));
    assert!(unlisted.stderr.concat().contains("no server 2"));
    assert_eq!(run(1, &["--local", "3"]).code, Some(2));
}
