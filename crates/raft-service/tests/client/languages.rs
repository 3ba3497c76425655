//! One set of tests for the clients in `clients/`. They call the example `bookings` through proxies.

mod proxy;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::http::{await_watchers, get, query};
use harness::{Process, Server, Site, example, free_address, poll};
use serde_json::{Value, json};

use self::proxy::Proxy;

const TOKEN: &str = "the-token-of-a-writer";
const COMMAND: &str = "/v1/command";

/// Makes a test for each language from each of these functions.
macro_rules! for_each_language {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[test]
            #[ignore = "needs python3; `.ci/run` runs it"]
            fn python() {
                super::$test(&super::PYTHON);
            }

            #[test]
            #[ignore = "needs node; `.ci/run` runs it"]
            fn javascript() {
                super::$test(&super::JAVASCRIPT);
            }
        }
    )+};
}

for_each_language!(
    the_example_in_the_book_works,
    a_command_is_applied_once_however_its_responses_are_lost,
    a_refusal_is_certain_only_if_no_attempt_can_have_been_applied,
    ids_have_the_time_of_the_cluster_and_are_never_renewed,
    an_empty_id_does_not_send_a_command_without_a_key,
    calls_follow_the_leader_and_survive_its_death,
    a_watch_yields_only_new_answers_and_ends_with_its_token,
);

fn the_example_in_the_book_works(language: &Language) {
    let cluster = Cluster::start([1], &[]);
    let page = include_str!("../docs/python-and-javascript.md");
    let (_, from_code) = page.split_once(&format!("```{}\n", language.code_block)).unwrap();
    let (code, _) = from_code.split_once("```").unwrap();

    let mut script = language.command(&cluster.site, code);
    let finished = Process::spawn(script.arg(&cluster.servers[0].url)).finish();

    assert_eq!(finished.code, Some(0), "{finished:#?}");
    assert_eq!(finished.text().matches("Booked").count(), 2, "{finished:#?}");
}

fn a_command_is_applied_once_however_its_responses_are_lost(language: &Language) {
    let cluster = Cluster::start([1], &[]);
    let proxy = &cluster.proxies[0];
    for lost in [
        "",
        "HTTP/1.0 502 Bad Gateway\r\n\r\n<html>",
        "HTTP/1.0 504 Timeout\r\n\r\n{\"message\": \"from a proxy\"}",
        "HTTP/1.0 200 OK\r\nContent-Length: 99\r\n\r\n{\"Ok\": 1}",
        "HTTP/1.0 200 OK\r\n\r\n{\"Ok\": ",
    ] {
        proxy.replace(COMMAND, lost);
    }
    let client = cluster.client(language, json!({}));

    assert_eq!(client.restock(), restocked(1));
    assert_eq!(proxy.requests(COMMAND).len(), 6);
    assert_eq!(client.call(&json!(["query", stock()])), json!({"Stock": 1}));
}

fn a_refusal_is_certain_only_if_no_attempt_can_have_been_applied(language: &Language) {
    let cluster = Cluster::start([1], &[]);
    let proxy = &cluster.proxies[0];
    let dead = format!("http://{}", free_address());
    let client = cluster.client(language, json!({"urls": [dead, proxy.url]}));

    // This goes to the dead server too, which cannot have applied it.
    proxy.replace(COMMAND, problem(503, "busy", "no"));
    let invalid = json!({"Restock": {"item": "", "count": 1}});
    assert_eq!(client.call(&json!(["propose", invalid])), json!({"Failed": "refused"}));

    proxy.replace(COMMAND, "");
    proxy.replace(COMMAND, problem(507, "no_space", "no"));
    let error = client.restock();
    assert_eq!(error["Unknown"], "no_space");

    // A process that continues with an id knows nothing about the earlier attempts.
    let continuation = json!(["propose", restock(), error["id"]]);
    let cut_off = cluster.client(language, json!({"urls": [dead], "seconds": 0.05}));
    assert_eq!(cut_off.call(&continuation), json!({"Unknown": null, "id": error["id"]}));
    assert_eq!(cut_off.restock(), json!({"Failed": null}));
    assert_eq!(client.call(&continuation), restocked(1));
}

/// The driver's clock is an hour ahead, so the cluster would refuse an id with that time.
fn ids_have_the_time_of_the_cluster_and_are_never_renewed(language: &Language) {
    let cluster = Cluster::start([1], &[]);
    let proxy = &cluster.proxies[0];
    let client = cluster.client(language, json!({}));
    for count in 1..=3 {
        assert_eq!(client.restock(), restocked(count));
    }
    assert_eq!(proxy.requests("/v1/ids").len(), 1);

    proxy.replace(COMMAND, problem(422, "wrong_clock", "unknown"));
    proxy.replace(COMMAND, problem(410, "expired", "unknown"));
    let error = client.restock();
    assert_eq!(error["Unknown"], "expired");
    let attempts = proxy.requests(COMMAND).split_off(3);
    let has_the_id = attempts.iter().map(|attempt| attempt.contains(error["id"].as_str().unwrap()));
    assert_eq!(has_the_id.collect::<Vec<_>>(), [true, true]);

    // The client no longer trusts its estimate of the time.
    client.call(&json!(["new_id"]));
    assert_eq!(proxy.requests("/v1/ids").len(), 2);
}

fn an_empty_id_does_not_send_a_command_without_a_key(language: &Language) {
    let cluster = Cluster::start([1], &[]);
    cluster.proxies[0].replace(COMMAND, "");
    let client = cluster.client(language, json!({}));
    assert_eq!(client.call(&json!(["propose", restock(), ""])), json!("invalid argument"));
}

fn calls_follow_the_leader_and_survive_its_death(language: &Language) {
    let mut cluster = Cluster::start([1, 2, 3], &[]);
    // Server 3 has the highest priority, and clients begin with server 1.
    let leader = &cluster.proxies[2];
    let named_leader =
        || get("/live").send(&cluster.servers[0].url).header("raft-leader").to_owned();
    poll("the preferred leader", named_leader, |url| *url == leader.url);

    let stranger = cluster.client(language, json!({"urls": [cluster.proxies[0].url]}));
    assert_eq!(stranger.restock(), restocked(1));
    assert!(leader.requests("/").is_empty(), "the token must not go to an unlisted url");

    let writer = cluster.client(language, json!({}));
    assert_eq!(writer.restock(), restocked(2));
    assert_eq!(leader.requests(COMMAND).len(), 1);
    let watcher = cluster.client(language, json!({}));
    assert_eq!(watcher.call(&json!(["next"])), json!({"Stock": 2}));
    watcher.begin(&json!(["next"]));
    await_watchers(&cluster.servers[2].url, 1);

    // The leader applies this, and another server must repeat its response.
    leader.replace(COMMAND, "");
    assert_eq!(writer.restock(), restocked(3));
    assert_eq!(watcher.result(), json!({"Stock": 3}));
    watcher.begin(&json!(["next"]));
    await_watchers(&cluster.servers[2].url, 1);

    cluster.servers[2].process.kill();
    assert_eq!(writer.restock(), restocked(4));
    assert_eq!(watcher.result(), json!({"Stock": 4}));
}

fn a_watch_yields_only_new_answers_and_ends_with_its_token(language: &Language) {
    let cluster = Cluster::start([1], &["--tokens", "tokens"]);
    let proxy = &cluster.proxies[0];
    let writer = cluster.client(language, json!({"token": TOKEN}));
    let watcher = cluster.client(language, json!({"token": TOKEN}));
    assert_eq!(watcher.call(&json!(["next"])), json!({"Stock": 0}));

    // A proxy that compresses an answer changes its tag, which then still names the same answer.
    writer.restock();
    let same = query(&stock()).header("authorization", format!("Bearer {TOKEN}"));
    let digest = same.send(&cluster.servers[0].url).header("etag").replace('"', "");
    let weak = format!("HTTP/1.0 200 OK\r\nETag: W/\"{digest}-gzip\"\r\n\r\n{{\"Stock\": 1}}");
    proxy.replace("/v1/query?", "HTTP/1.0 204 No Content\r\n\r\n");
    proxy.replace("/v1/query?", weak);
    assert_eq!(watcher.call(&json!(["next"])), json!({"Stock": 1}));
    watcher.begin(&json!(["next"]));
    poll(
        "the next watch",
        || proxy.requests(&format!("/v1/query?unless={digest}&")),
        |watches| !watches.is_empty(),
    );

    cluster.site.write("tokens", "the-token-of-the-next-writer");
    assert_eq!(watcher.result(), json!({"Failed": "unauthorized"}));
}

fn restock() -> Value {
    json!({"Restock": {"item": "seat", "count": 1}})
}

fn restocked(stock: u64) -> Value {
    json!({"Ok": {"Restocked": {"stock": stock}}})
}

fn stock() -> Value {
    json!({"Stock": {"item": "seat"}})
}

fn problem(status: u16, code: &str, applied: &str) -> String {
    let body = json!({"code": code, "detail": "from the test", "this_attempt_applied": applied});
    format!("HTTP/1.0 {status} Error\r\n\r\n{body}")
}

struct Language {
    interpreter: &'static str,
    options: &'static [&'static str],
    library: &'static str,
    script: &'static str,
    driver: &'static str,
    code_block: &'static str,
}

const PYTHON: Language = Language {
    interpreter: "python3",
    options: &["-B"],
    library: "raft_client.py",
    script: "script.py",
    driver: include_str!("languages/driver.py"),
    code_block: "python",
};

const JAVASCRIPT: Language = Language {
    interpreter: "node",
    // Debian 12 ships Node 18, which otherwise lacks the global `crypto`.
    options: &["--experimental-global-webcrypto"],
    library: "raft-client.mjs",
    script: "script.mjs",
    driver: include_str!("languages/driver.mjs"),
    code_block: "js",
};

impl Language {
    /// Returns the command that runs this code beside a copy of the client.
    fn command(&self, site: &Site, code: &str) -> Command {
        // An earlier process may still be reading the files.
        if !site.path(self.script).exists() {
            site.write(self.library, read_clients_file(self.library));
            site.write(self.script, code);
        }
        let mut command = site.command(self.interpreter);
        command.args(self.options).arg(self.script);
        command
    }
}

fn read_clients_file(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients").join(name))
        .unwrap()
}

/// Servers whose `public_url`s are those of their proxies.
struct Cluster {
    servers: Vec<Server>,
    proxies: Vec<Proxy>,
    site: Site,
}

impl Cluster {
    fn start<const N: usize>(pids: [u32; N], options: &[&str]) -> Self {
        let site = Site::with_clients(N as u32);
        let config = site.config();
        let address = |pid| config.info(pid).unwrap()["clients"].as_str().unwrap();
        let proxies: Vec<_> = config.pids().iter().map(|&pid| Proxy::start(address(pid))).collect();
        site.set_info("public_url", |pid| json!(proxies[pid as usize - 1].url));
        site.set_info("leader_priority", |pid| json!(pid));
        site.write("tokens", TOKEN);
        let servers = site.start_service(example("bookings"), pids, options).into();
        Self { servers, proxies, site }
    }

    /// Starts a client. `settings` may contain its `urls`, its `token`, and its timeout in `seconds`.
    fn client(&self, language: &Language, mut settings: Value) -> Client {
        let urls: Vec<_> = self.proxies.iter().map(|proxy| &proxy.url).collect();
        let fields = settings.as_object_mut().unwrap();
        fields.entry("urls").or_insert(json!(urls));
        fields.entry("seconds").or_insert(json!(50));
        settings["watch"] = stock();
        let mut driver = language.command(&self.site, language.driver);
        Client(Process::spawn(driver.arg(settings.to_string()).stdin(Stdio::piped())))
    }
}

/// A process with one client. Each call is a list of the method's name and its arguments.
struct Client(Process);

impl Client {
    fn restock(&self) -> Value {
        self.call(&json!(["propose", restock()]))
    }

    fn call(&self, call: &Value) -> Value {
        self.begin(call);
        self.result()
    }

    fn begin(&self, call: &Value) {
        self.0.write_line(&call.to_string());
    }

    fn result(&self) -> Value {
        self.0.stdout.after("result: ").parse().unwrap()
    }
}
