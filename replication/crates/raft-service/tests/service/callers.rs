//! Named tokens, what their callers may do, and the request log.

use harness::{Process, Signal, Site, example, wait_until};
use serde_json::{Value, json};
use service_harness::http::{Connection, Request, command, get, post, query, watch};
use service_harness::{Server, ServiceSite};

use crate::tally::{Running, add, options};

const TOKENS: &str = "
the-token-of-team-red name=red
the-second-token-of-team-red name=red
the-token-of-team-blue name=blue
the-token-of-nobody
";

/// Starts `Tally`, where only the caller `red` may use the counter `red/jobs`.
fn start(site: &Site) -> Running {
    let mut options = options(site, 1);
    options.tokens = Some(site.write("tokens", TOKENS));
    let server = Running::start(&options);
    server.await_ready();
    server
}

fn by(sender: &str, request: &Request) -> Request {
    request.clone().header("authorization", format!("Bearer the-token-of-{sender}"))
}

fn new_key(url: &str) -> String {
    by("team-red", &post("/v1/ids", "")).send(url).ok().as_str().unwrap().to_owned()
}

fn await_one_watcher(url: &str) {
    wait_until(|| by("nobody", &get("/metrics")).send(url).metric("raft_service_watchers") == 1);
}

#[test]
fn no_other_caller_acts_as_a_team_reads_its_data_or_joins_its_watch() {
    let site = Site::with_clients(1);
    let server = start(&site);
    let url = &server.url;
    let write = command(&add("red/jobs", 1));
    let jobs = json!({"Get": "red/jobs"});
    let first = by("team-red", &query(&jobs)).send(url);
    let waiting = watch(&jobs, first.header("etag"), 300);
    let mut watcher = by("team-red", &waiting).begin(url);
    await_one_watcher(url);

    for other in ["team-blue", "nobody"] {
        assert_eq!(by(other, &write).send(url).problem(), "403 forbidden no");
        for read in [query(&jobs), waiting.clone(), watch(&jobs, "0", 300)] {
            assert_eq!(by(other, &read).send(url).problem(), "403 forbidden");
        }
    }
    assert_eq!(by("team-red", &write).send(url).ok(), json!({"Sum": 1}));
    assert_eq!(watcher.response().unwrap().ok(), json!({"Sum": 1}));
}

#[test]
fn a_known_key_reveals_its_response_only_to_tokens_with_the_same_name() {
    let site = Site::with_clients(1);
    let server = start(&site);
    let url = &server.url;
    // Every caller may send this command.
    let request = command(&add("shared", 1)).header("idempotency-key", new_key(url));

    assert_eq!(by("team-red", &request).send(url).ok(), json!({"Sum": 1}));
    for other in ["team-blue", "nobody"] {
        assert_eq!(by(other, &request).send(url).problem(), "422 reused no");
    }
    let rotated = request.header("authorization", "Bearer the-second-token-of-team-red");
    assert_eq!(rotated.send(url).ok(), json!({"Sum": 1}));
}

#[test]
fn revoking_a_token_ends_its_watches_and_its_unfinished_requests() {
    let site = Site::with_clients(1);
    let server = start(&site);
    let url = &server.url;
    let all = json!("All");
    let waiting = watch(&all, by("nobody", &query(&all)).send(url).header("etag"), 300);
    let write = by("team-red", &command(&add("red/jobs", 7))).to_bytes();
    let (beginning, _end) = write.split_at(write.len() - 1);
    let mut writer = Connection::open(url);
    writer.write(beginning).unwrap();
    let mut revoked_watcher = by("team-red", &waiting).begin(url);
    await_one_watcher(url);
    let mut other_watcher = by("team-blue", &waiting).begin(url);

    site.write("tokens", TOKENS.replace("the-token-of-team-red name=red", ""));

    assert_eq!(revoked_watcher.response().unwrap().problem(), "401 unauthorized");
    assert_eq!(writer.response().unwrap().problem(), "401 unauthorized no");
    by("team-blue", &command(&add("blue/jobs", 1))).send(url).ok();
    assert_eq!(other_watcher.response().unwrap().ok(), json!({"All": {"blue/jobs": 1}}));
}

#[test]
fn removing_the_last_tokens_revokes_them() {
    let site = Site::with_clients(1);
    let server = start(&site);
    let url = &server.url;
    let all = json!("All");
    let waiting = watch(&all, by("nobody", &query(&all)).send(url).header("etag"), 300);
    let mut watcher = by("team-red", &waiting).begin(url);
    await_one_watcher(url);

    site.write("tokens", "");

    assert_eq!(watcher.response().unwrap().problem(), "401 unauthorized");
    assert_eq!(query(&all).send(url).problem(), "401 unauthorized");
}

fn start_bookings(site: &Site, filter: &str) -> Server {
    site.write("tokens", TOKENS);
    let options = ["--tokens", "tokens", "--log", "json"];
    let mut bookings = site.server_command(example("bookings"), 1, &options);
    bookings.env("RUST_LOG", filter);
    let mut server = Server::start(bookings);
    // The rest of the line of JSON follows the url.
    server.url = server.url.split('"').next().unwrap().to_owned();
    server.await_ready();
    server
}

#[test]
fn the_request_log_says_who_has_sent_the_command_with_an_index() {
    let site = Site::with_clients(1);
    let server = start_bookings(&site, "info,raft_service::requests=debug");
    let url = &server.url;
    by("nobody", &command(&json!({"Restock": {"item": "seat", "count": 1}}))).send(url).ok();
    let key = new_key(url);
    let book = command(&json!({"Book": {"item": "seat", "customer": "Ada"}}));
    let receipt = by("team-red", &book).header("idempotency-key", &key).send(url).ok();

    let lines = server.process.stdout.until(&key);
    let line: Value = lines.last().unwrap().parse().unwrap();
    assert_eq!(line["caller"], "red");
    assert_eq!(line["request_id"], key);
    // The example names a booking by its `Entry::index`.
    assert_eq!(line["index"], receipt["Ok"]["Booked"]["booking"]);
    assert_eq!(line["status"], 200);
    assert!(line["address"].as_str().unwrap().starts_with("127."), "{line}");
    assert!(line["micros"].is_u64(), "{line}");
}

#[test]
fn the_default_log_has_refused_tokens_and_backups_but_no_other_requests() {
    let site = Site::with_clients(1);
    let server = start_bookings(&site, "info");
    new_key(&server.url);
    assert_eq!(by("a-guesser", &post("/v1/ids", "")).send(&server.url).status, 401);

    let lines = server.process.stdout.until("raft_service::requests");
    let line = lines.last().unwrap();
    assert!(line.contains("access denied") && line.contains("unauthorized"), "{line}");
    assert!(!line.contains("a-guesser"), "{line}");

    raft_replica::admin::Client::new(site.data(1)).backup(std::io::sink()).unwrap();
    server.process.stdout.until("writes a backup");
}

#[test]
fn a_line_of_the_json_log_has_its_time_its_level_and_its_server() {
    let site = Site::with_clients(1);
    let mut bookings =
        site.server_command(example("bookings"), 1, &["--log", "json", "--drain", "0"]);
    let mut process = Process::spawn(bookings.env("RUST_LOG", "info"));

    let lines = process.stdout.until(r#""span":"#);
    let line: Value = lines.last().unwrap().parse().unwrap();
    assert_eq!(line["span"]["pid"], 1);
    assert!(line["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
    assert!(line["level"].is_string() && line["message"].is_string(), "{line}");

    process.signal(Signal::TERM);
    for line in lines.into_iter().chain(process.finish().stdout) {
        assert!(line.parse().is_ok_and(|value: Value| value.is_object()), "{line}");
    }
}
