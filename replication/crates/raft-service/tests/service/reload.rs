//! Tokens and certificates that change while a server runs, and SIGHUP.

use harness::{Process, Signal, Site, example, free_address, wait_until};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{get, metric, post};

use crate::tally::create_certificate;

const TOKENS_FAILED: &str = r#"raft_service_reload_failed{file="tokens"}"#;
const CERTIFICATE_FAILED: &str = r#"raft_service_reload_failed{file="certificate"}"#;
const EXPIRY: &str = "raft_service_certificate_expiry_timestamp_seconds";

const TLS: [&str; 4] = ["--tls-cert", "server.pem", "--tls-key", "server.key"];

/// The first second of the year 2020.
const EXPIRED_AT: u64 = 1_577_836_800;

/// Returns a site for one server, and the url of its metrics.
fn monitored_site() -> (Site, String) {
    let site = Site::with_clients(1);
    let address = free_address();
    site.set_info("metrics", |_| json!(address));
    (site, format!("http://{address}"))
}

fn install_expired_certificate(site: &Site) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(2020, 1, 1);
    site.write("server.pem", params.self_signed(&key).unwrap().pem());
    site.write("server.key", key.serialize_pem());
}

#[test]
fn the_tokens_follow_their_file_unless_it_is_refused() {
    let (site, metrics) = monitored_site();
    site.write("tokens", "the-token-of-monday");
    let [server] = site.start_service(example("bookings"), [1], &["--tokens", "tokens"]);
    let status_with = |token| {
        let request = post("/v1/ids", "").header("authorization", format!("Bearer {token}"));
        request.send(&server.url).status
    };

    site.write("tokens", "the-token-of-tuesday");
    wait_until(|| status_with("the-token-of-tuesday") == 200);
    assert_eq!(status_with("the-token-of-monday"), 401);

    site.write("tokens", "the-token-of-wednesday\n read\n");
    server.process.stdout.until("line 2 has fewer than 16 characters");
    wait_until(|| metric(&metrics, TOKENS_FAILED) == 1);
    assert_eq!(status_with("read"), 401);
    assert_eq!(status_with("the-token-of-tuesday"), 200);

    site.write("tokens", "the-token-of-wednesday\n");
    wait_until(|| metric(&metrics, TOKENS_FAILED) == 0);
    assert_eq!(status_with("the-token-of-wednesday"), 200);
}

#[test]
fn check_files_finds_what_a_running_server_would_refuse() {
    let site = Site::with_clients(1);
    site.write("tokens", "the-token-of-monday");
    create_certificate(&site, "server");
    let options = [&TLS[..], &["--tokens", "tokens"]].concat();
    let _server = site.start_service(example("bookings"), [1], &options);
    let check = || {
        let mut command = site.server_command(example("bookings"), 1, &options);
        let output = command.arg("--check-files").output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(check(), (Some(0), String::new()));

    site.write("tokens", "the-token-of-tuesday # a comment");
    let (code, errors) = check();
    assert!(code == Some(1) && errors.contains("line 1"), "{errors}");

    site.write("tokens", "the-token-of-tuesday");
    install_expired_certificate(&site);
    let (code, errors) = check();
    assert!(code == Some(1) && errors.contains("expired"), "{errors}");
}

#[test]
fn an_empty_file_of_tokens_gets_one_warning() {
    let site = Site::with_clients(1);
    site.write("tokens", "the-token-of-monday");
    let [server] = site.start_service(example("bookings"), [1], &["--tokens", "tokens"]);
    site.write("tokens", "");
    server.process.stdout.until("each call gets 401");

    server.process.signal(Signal::HUP);
    let lines = server.process.stdout.until("has reloaded the tokens");
    assert!(!lines.concat().contains("each call gets 401"), "{lines:#?}");
}

#[test]
fn sighup_reloads_even_unchanged_files() {
    let site = Site::with_clients(1);
    site.write("tokens", "the-token-of-monday");
    create_certificate(&site, "server");
    let options = [&TLS[..], &["--tokens", "tokens"]].concat();
    let [server] = site.start_service(example("bookings"), [1], &options);
    server.process.signal(Signal::HUP);
    server.process.stdout.until_all(&["has reloaded the certificate", "has reloaded the tokens"]);
}

#[test]
fn sighup_does_not_end_a_local_cluster() {
    let site = Site::empty();
    let mut local = site.command(example("bookings"));
    let mut process = Process::spawn(local.args(["--local", "1"]).env("TMPDIR", site.directory()));
    process.stdout.until("Ctrl-C");
    process.signal(Signal::HUP);
    process.signal(Signal::TERM);
    assert_eq!(process.finish().code, Some(0));
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one() {
    let (site, metrics) = monitored_site();
    create_certificate(&site, "server");
    let [server] = site.start_service(example("bookings"), [1], &TLS);

    install_expired_certificate(&site);
    server.process.stdout.until("expired at 2020-01-01");
    wait_until(|| metric(&metrics, CERTIFICATE_FAILED) == 1);
    assert!(metric(&metrics, EXPIRY) > EXPIRED_AT);
    assert_eq!(get("/live").send(&server.url).status, 200);
}

#[test]
fn a_server_starts_with_an_expired_certificate_and_reports_it_until_the_renewal() {
    let (site, metrics) = monitored_site();
    install_expired_certificate(&site);
    let process = Process::spawn(&mut site.server_command(example("bookings"), 1, &TLS));
    process.stdout.until("expired at 2020-01-01");
    let url = process.stdout.after("waits for clients at ");
    assert_eq!(metric(&metrics, EXPIRY), EXPIRED_AT);

    create_certificate(&site, "server");
    wait_until(|| metric(&metrics, EXPIRY) > EXPIRED_AT);
    assert_eq!(get("/live").send(&url).status, 200);
}
