//! The whole program: its options, its output, its signals and its exit codes.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::http::{Connection, await_condition, await_watchers, command, get, query, watch};
use crate::process::{Process, program, server_command};
use crate::tally::Site;

#[test]
fn the_commands_that_local_prints_work_as_they_stand() {
    let site = Site::new(1);
    let mut bookings = Command::new(program());
    let mut process =
        Process::start(bookings.args(["--local", "3"]).env("TMPDIR", site.directory()));
    let lines = process.lines_until("Ctrl-C");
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

    process.terminate();
    assert_eq!(process.exit_code(), Some(0));
    assert_eq!(fs::read_dir(site.directory()).unwrap().count(), 1, "only config.json stays");
}

#[test]
fn after_sigterm_a_server_ends_its_watches_and_answers_what_has_arrived() {
    let site = Site::new(1);
    let mut process = Process::start(&mut server_command(&site, 1, ""));
    let url = process.await_url("waits for clients");
    await_condition(|| get("/ready").send(&url).status == 200);
    let stock = json!({"Stock": {"item": "seat"}});
    let restock = command(&json!({"Restock": {"item": "seat", "count": 3}})).to_bytes();
    let (beginning, end) = restock.split_at(restock.len() - 1);

    let mut idle = Connection::open(&url);
    let mut writer = Connection::open(&url);
    writer.write(beginning).unwrap();
    let first = query(&stock).send(&url);
    let mut watcher = watch(&stock, first.header("etag"), 300).begin(&url);
    await_watchers(&url, 1);

    process.terminate();
    assert_eq!(watcher.response().unwrap().problem(), "503 unavailable");
    idle.await_end();
    writer.write(end).unwrap();
    assert_eq!(writer.response().unwrap().ok(), json!({"Ok": {"Restocked": {"stock": 3}}}));
    process.lines_until("server 1 has stopped");
    assert_eq!(process.exit_code(), Some(0));

    let process = Process::start(&mut server_command(&site, 1, ""));
    let url = process.await_url("waits for clients");
    await_condition(|| get("/ready").send(&url).status == 200);
    assert_eq!(query(&stock).send(&url).ok(), json!({"Stock": 3}));
}

#[test]
fn the_address_for_monitoring_needs_no_token_and_has_no_api() {
    let site = Site::new(1);
    let config = fs::read_to_string(site.path("config.json")).unwrap();
    let config = config.replace(r#""clients""#, r#""metrics": "127.0.0.1:0", "clients""#);
    fs::write(site.path("config.json"), config).unwrap();
    fs::write(site.path("tokens"), "secret").unwrap();
    let process =
        Process::start(server_command(&site, 1, "").arg("--tokens").arg(site.path("tokens")));
    let url = process.await_url("the metrics are also at");
    assert_eq!(get("/metrics").send(&url).status, 200);
    assert_eq!(query(&json!({"Stock": {"item": "seat"}})).send(&url).status, 404);
}

#[test]
fn a_failed_start_exits_with_1_and_wrong_use_with_2() {
    let site = Site::new(1);
    let unlisted = server_command(&site, 2, "").output().unwrap();
    assert_eq!(unlisted.status.code(), Some(1));
    assert!(String::from_utf8(unlisted.stderr).unwrap().contains("no server 2"));
    let mixed = server_command(&site, 1, "").args(["--local", "3"]).output().unwrap();
    assert_eq!(mixed.status.code(), Some(2));
}
