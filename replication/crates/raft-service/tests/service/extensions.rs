//! A program with workers, routes, options and allowed origins of its own.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use harness::{Process, Signal, Site, example, free_address, poll, wait_until, within_bound};
use raft_replica::admin;
use serde_json::{Value, json};
use service_harness::http::{command, get, query, request};
use service_harness::{Server, ServiceSite};

/// Receives the mail of the program `mailer`.
struct Relay(TcpListener);

/// A mail whose sender waits for the acknowledgement.
struct Delivery {
    mail: String,
    sender: TcpStream,
}

impl Relay {
    fn open() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").unwrap())
    }

    fn option(&self) -> String {
        format!("--relay={}", self.0.local_addr().unwrap())
    }

    fn start<const N: usize>(&self, site: &Site, pids: [u32; N]) -> [Server; N] {
        site.start_service(example("mailer"), pids, &["--drain=0", &self.option()])
    }

    fn receive(&self) -> Delivery {
        let listener = self.0.try_clone().unwrap();
        within_bound("a mail arrives", move || {
            let (sender, _) = listener.accept().unwrap();
            let mail = BufReader::new(&sender).lines().next().unwrap().unwrap();
            Delivery { mail, sender }
        })
    }
}

impl Delivery {
    fn acknowledge(mut self) -> String {
        self.sender.write_all(b"\n").unwrap();
        self.mail
    }
}

fn send(url: &str, mail: &str) {
    command(&json!({"Send": mail})).send(url).ok();
}

fn outbox(url: &str) -> Value {
    query(&Value::Null).send(url).ok()
}

#[test]
fn the_next_leader_repeats_an_unacknowledged_delivery() {
    let site = Site::with_clients(3);
    let config = site.config();
    let address =
        |pid: u32| config.info(config.pids()[pid as usize - 1]).unwrap()["clients"].clone();
    site.set_info("public_url", |pid| json!(format!("http://{}", address(pid).as_str().unwrap())));
    let relay = Relay::open();
    let mut servers = relay.start(&site, [1, 2, 3]);

    send(&servers[0].url, "welcome");
    let unacknowledged = relay.receive();
    assert_eq!(unacknowledged.mail, "welcome");
    let is_leader =
        |server: &Server| get("/live").send(&server.url).header("raft-leader") == server.url;
    let leader = poll("a leader", || servers.iter().position(is_leader), Option::is_some).unwrap();
    servers[leader].process.kill();

    assert_eq!(relay.receive().acknowledge(), "welcome");
    let survivor = &servers[(leader + 1) % 3].url;
    wait_until(|| query(&Value::Null).send(survivor).body == b"[]");
}

#[test]
fn a_stopping_server_lets_its_worker_acknowledge_the_current_delivery() {
    let site = Site::with_clients(1);
    let relay = Relay::open();
    let [mut server] = relay.start(&site, [1]);
    send(&server.url, "first");
    send(&server.url, "second");
    let delivery = relay.receive();

    server.process.signal(Signal::TERM);
    wait_until(|| TcpStream::connect(server.url.trim_start_matches("http://")).is_err());
    assert_eq!(delivery.acknowledge(), "first");
    server.process.stdout.until("the worker has returned");
    assert_eq!(server.process.finish().code, Some(0));

    server.restart();
    server.await_ready();
    assert_eq!(outbox(&server.url), json!(["second"]));
}

#[test]
fn a_stop_ends_the_pause_of_a_worker() {
    let site = Site::with_clients(1);
    let relay = Relay::open();
    let [server] = relay.start(&site, [1]);
    send(&server.url, "undeliverable");
    drop(relay.receive());
    server.process.signal(Signal::TERM);
    server.process.stdout.until("the worker has returned");
}

#[test]
fn a_panic_of_a_worker_stops_its_server() {
    let site = Site::with_clients(1);
    let [mut server] = Relay::open().start(&site, [1]);
    let _client = command(&json!({"Send": "poison"})).begin(&server.url);
    let finished = server.process.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("its worker `mail` has panicked"), "{finished:?}");
}

#[test]
fn a_panic_of_a_worker_ends_a_local_cluster() {
    let site = Site::empty();
    let mut mailer = site.command(example("mailer"));
    mailer.args(["--local=2", &Relay::open().option()]).env("TMPDIR", site.directory());
    let mut process = Process::spawn(&mut mailer);
    let url = process.stdout.after("server 1: ");
    let _client = command(&json!({"Send": "poison"})).begin(&url);
    let finished = process.finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("its worker `mail` has panicked"), "{finished:?}");
}

#[test]
fn a_local_cluster_has_the_routes_and_options_and_only_its_leader_delivers() {
    let site = Site::empty();
    let relay = Relay::open();
    let mut mailer = site.command(example("mailer"));
    mailer.args(["--local=3", &relay.option()]).env("TMPDIR", site.directory());
    let mut process = Process::spawn(&mut mailer);
    let url = process.stdout.after("server 2: ");
    assert_eq!(get("/").send(&url).body, url.as_bytes());

    for mail in ["first", "second"] {
        send(&url, mail);
        assert_eq!(relay.receive().acknowledge(), mail);
    }
    // All servers stop together, so a worker that still had to propose would find no quorum.
    wait_until(|| query(&Value::Null).send(&url).ok() == json!([]));
    process.signal(Signal::INT);
    let finished = process.finish();
    assert_eq!(finished.code, Some(0), "{finished:?}");
}

#[test]
fn a_local_cluster_from_a_backup_has_its_state_and_runs_no_worker() {
    let site = Site::with_clients(1);
    let relay = Relay::open();
    let [server] = relay.start(&site, [1]);
    send(&server.url, "unsent");
    let _unacknowledged = relay.receive();
    let file = File::create(site.path("backup")).unwrap();
    admin::Client::new(site.data(1)).backup(file).unwrap();

    let rehearsal_relay = Relay::open();
    let mut mailer = site.command(example("mailer"));
    mailer.args(["--local=2", "--from=backup", &rehearsal_relay.option()]);
    let mut process =
        Process::spawn(mailer.env("TMPDIR", site.directory()).env("RUST_LOG", "info"));
    let url = process.stdout.after("server 2: ");
    assert_eq!(query(&Value::Null).send(&url).ok(), json!(["unsent"]));

    process.signal(Signal::INT);
    let finished = process.finish();
    assert_eq!(finished.code, Some(0));
    assert!(!finished.text().contains("the worker has returned"), "{finished:#?}");
    rehearsal_relay.0.set_nonblocking(true).unwrap();
    assert!(rehearsal_relay.0.accept().is_err(), "a worker has connected");
}

#[test]
fn only_pages_of_an_allowed_origin_may_call() {
    let site = Site::with_clients(1);
    let [server] = Relay::open().start(&site, [1]);
    let preflight =
        request("OPTIONS", "/v1/command").header("access-control-request-method", "POST");

    let permission = preflight.clone().header("origin", "https://shop.test").send(&server.url);
    assert_eq!(permission.status, 204);
    assert!(permission.header("access-control-allow-headers").contains("idempotency-key"));
    let document =
        request("OPTIONS", "/v1/openapi.json").header("access-control-request-method", "GET");
    assert_eq!(document.header("origin", "https://shop.test").send(&server.url).status, 204);
    let answer = query(&Value::Null).header("origin", "https://shop.test").send(&server.url);
    assert_eq!(answer.status, 200);
    assert!(answer.header("access-control-expose-headers").contains("etag"));
    // A page must be able to read an error, to learn that its command was not applied.
    let error = command(&json!(7)).header("origin", "https://shop.test").send(&server.url);
    assert_eq!(error.status, 400);
    for response in [permission, answer, error] {
        assert_eq!(response.header("access-control-allow-origin"), "https://shop.test");
    }

    for request in [preflight, query(&Value::Null)] {
        let refusal = request.header("origin", "https://evil.test").send(&server.url);
        assert_eq!(refusal.status, 403);
        assert_eq!(refusal.header("access-control-allow-origin"), "");
    }
}

#[test]
fn the_openapi_document_names_each_variant_and_leaves_out_internal_commands() {
    let site = Site::with_clients(1);
    let [server] = Relay::open().start(&site, [1]);
    let document = get("/v1/openapi.json").send(&server.url).ok();
    let resolve = |schema: &Value| {
        let pointer = schema["$ref"].as_str().unwrap().trim_start_matches('#');
        document.pointer(pointer).unwrap()
    };

    let body = &document["paths"]["/v1/command"]["post"]["requestBody"];
    let variants = resolve(&body["content"]["application/json"]["schema"])["oneOf"].as_array();
    let tags: Vec<_> = variants.unwrap().iter().map(|it| &resolve(it)["required"][0]).collect();
    assert_eq!(tags, ["Send", "Bill"]);
    assert_eq!(document["info"], json!({"title": "mailer", "version": "1.2"}));
}

#[test]
fn a_program_sets_the_options_of_its_replica() {
    let site = Site::with_clients(1);
    let address = free_address().to_string();
    let options = ["--listen", &address, &Relay::open().option()];
    let _servers = site.start_service(example("mailer"), [1], &options);
    wait_until(|| TcpStream::connect(&address).is_ok());
}

#[test]
fn the_operators_election_timeout_replaces_that_of_the_program() {
    let site = Site::with_clients(2);
    site.set_info("election_timeout_ms", |_| json!(500));
    let options = ["--election-millis=3600000", &Relay::open().option()];
    for server in site.start_service(example("mailer"), [1, 2], &options) {
        server.await_ready();
    }
}
