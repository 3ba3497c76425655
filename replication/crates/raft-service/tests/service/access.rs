//! Tokens and TLS. Two tests need `curl`.

use std::fs;
use std::process::Command;

use harness::{Process, Site, example, free_address, loopback_host, wait_until};
use raft_service::Server;
use serde_json::{Value, json};
use service_harness::ServiceSite;
use service_harness::http::{command, get, post, query};

use crate::tally::{Running, Tally, add, create_certificate, options};

fn install_certificate(site: &Site, name: &str) {
    for extension in ["pem", "key"] {
        let to = site.path(&format!("server.{extension}"));
        fs::copy(site.path(&format!("{name}.{extension}")), to).unwrap();
    }
}

#[test]
fn a_token_allows_what_its_line_says() {
    let site = Site::with_clients(1);
    site.write("tokens", "token-of-a-writer\n\n# for dashboards\ntoken-of-a-reader read\n");
    let mut options = options(&site, 1);
    options.tokens = Some(site.path("tokens"));
    let server = Running::start(&options);
    server.await_ready();

    let requests = [
        command(&add("a", 1)),
        post("/v1/ids", ""),
        query(&json!("All")),
        get("/metrics"),
        get("/live"),
    ];
    for (authorization, expected) in [
        ("Bearer token-of-a-writer", [200, 200, 200, 200, 200]),
        ("bearer token-of-a-reader", [403, 403, 200, 200, 200]),
        ("Bearer token-of-a-write", [401, 401, 401, 401, 200]),
        ("Bearer read", [401, 401, 401, 401, 200]),
        ("Bearer ", [401, 401, 401, 401, 200]),
        ("Basic token-of-a-writer", [401, 401, 401, 401, 200]),
    ] {
        let requests =
            requests.clone().map(|request| request.header("authorization", authorization));
        let statuses = requests.map(|request| request.send(&server.url).status);
        assert_eq!(statuses, expected, "{authorization}");
    }
    let anonymous = requests[0].send(&server.url);
    assert_eq!(anonymous.problem(), "401 unauthorized no");
    assert_eq!(anonymous.header("www-authenticate"), "Bearer");
    wait_until(|| get("/ready").send(&server.url).status == 200);
}

#[test]
fn a_renewed_certificate_is_used_without_a_restart() {
    let site = Site::with_clients(1);
    create_certificate(&site, "old");
    create_certificate(&site, "new");
    install_certificate(&site, "old");
    let mut options = options(&site, 1);
    options.tls_cert = Some(site.path("server.pem"));
    options.tls_key = Some(site.path("server.key"));
    let server = Running::start(&options);
    server.await_ready();

    let is_trusted_by = |root: &str, version: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--noproxy", "*", "--tls-max", version, "--cacert"]).arg(site.path(root));
        curl.args(["-H", "Content-Type: application/json", "-d", r#"{"Bytes": 100000}"#]);
        let output =
            curl.arg(format!("{}/v1/query", server.url)).output().expect("curl is missing");
        output.status.success() && output.stdout.len() > 100_000
    };
    assert!(is_trusted_by("old.pem", "1.2"));
    assert!(!is_trusted_by("new.pem", "1.3"));
    install_certificate(&site, "new");
    wait_until(|| is_trusted_by("new.pem", "1.3"));
    assert!(!is_trusted_by("old.pem", "1.3"));
}

#[test]
fn tls_without_tokens_keeps_web_pages_out() {
    let site = Site::with_clients(1);
    create_certificate(&site, "server");
    let mut options = options(&site, 1);
    options.tls_cert = Some(site.path("server.pem"));
    options.tls_key = Some(site.path("server.key"));
    let server = Running::start(&options);

    let mut curl = Command::new("curl");
    curl.args(["--noproxy", "*", "--cacert"]).arg(site.path("server.pem"));
    curl.args(["-X", "POST", "-H", "Origin: https://evil.test"]);
    let output = curl.arg(format!("{}/v1/ids", server.url)).output().expect("curl is missing");
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(response["code"], "forbidden");
}

#[test]
fn an_address_beyond_loopback_needs_tls_and_tokens_or_the_option_insecure() {
    let site = Site::with_clients(1);
    site.set_info("clients", |_| json!("0.0.0.0:0"));
    create_certificate(&site, "server");
    site.write("tokens", "token-of-a-writer");
    // No server accepts a connection, since none runs.
    let refusal = |options| {
        Server::start(options, Tally::default()).map(|server| server.replica().shutdown()).err()
    };

    let bare = options(&site, 1);
    let mut only_tokens = bare.clone();
    only_tokens.tokens = Some(site.path("tokens"));
    let mut only_tls = bare.clone();
    only_tls.tls_cert = Some(site.path("server.pem"));
    only_tls.tls_key = Some(site.path("server.key"));
    for options in [&bare, &only_tokens, &only_tls] {
        assert!(refusal(options).unwrap().to_string().contains("--insecure"));
    }
    assert!(!site.data(1).exists());

    let mut both = only_tls.clone();
    both.tokens = Some(site.path("tokens"));
    let mut insecure = bare.clone();
    insecure.insecure = true;
    for options in [&both, &insecure] {
        assert!(refusal(options).is_none());
    }
}

#[test]
fn a_url_beyond_loopback_needs_keys_or_the_option_insecure_peers() {
    let site = Site::with_clients(1);
    let port = free_address().port();
    site.edit_entries(|_, entry| {
        entry["url"] = json!(format!("server-1.test:{port}"));
        entry["listen"] = json!(format!("{}:{port}", loopback_host()));
    });
    let start = |site: &Site, options| site.server_command(example("bookings"), 1, options);

    for options in [&[][..], &["--insecure"]] {
        let refused = Process::spawn(&mut start(&site, options)).finish();
        assert_eq!(refused.code, Some(1));
        assert!(refused.text().contains("--insecure-peers"), "{refused:?}");
    }
    service_harness::Server::start(start(&site, &["--insecure-peers"])).await_ready();
    let site = site.with_keys();
    service_harness::Server::start(start(&site, &[])).await_ready();
}
