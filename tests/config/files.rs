//! Valid and invalid configuration files.
//!
//! The invalid files are a table. Each test case is read from a file and from a string. The error
//! and its sources must contain the listed words.

use std::error::Error;
use std::fs::{self, File};
use std::iter;
use std::path::Path;

use harness::within_bound;
use raft_cluster::{Config, Pid};
use serde_json::{Value, json};

/// Returns a configuration with one server for each url. Pids start at 1.
fn with_urls(urls: &[&str]) -> String {
    let servers: Vec<_> =
        iter::zip(1.., urls).map(|(pid, url)| json!({"mypid": pid, "url": url})).collect();
    json!({"object": {"total": servers.len(), "Servers": servers}}).to_string()
}

/// Returns a configuration with these entries in `Servers` and a matching `total`.
fn with_servers(servers: &[&str]) -> String {
    let total = servers.len();
    let servers = servers.join(",");
    format!(r#"{{"object": {{"total": {total}, "Servers": [{servers}]}}}}"#)
}

/// Returns the normalised form of `url`, or `None` if a configuration with it is rejected.
fn normalised(url: &str) -> Option<String> {
    let config: Config = with_urls(&[url]).parse().ok()?;
    config.url(Pid::new(1)).map(str::to_owned)
}

#[test]
#[ignore = "users may edit config.json; `.ci/run` runs it"]
fn the_shipped_file_has_two_servers_and_no_warnings() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config.json");
    let config = Config::load(path).unwrap();
    assert_eq!(config.pids(), [1, 2].map(Pid::new));
    for (pid, port) in iter::zip(config.pids(), 4001..) {
        assert_eq!(config.url(*pid), Some(format!("tcp://127.0.0.1:{port}").as_str()));
    }
    assert_eq!(config.cluster(), None);
    assert!(config.warnings().is_empty());
}

#[test]
fn field_names_ignore_case() {
    let config: Config = r#"{"OBJECT": {"Total": 1, "Cluster": "orders", "servers": [
            {"MyPid": 7, "URL": "localhost:80"}]}}"#
        .parse()
        .unwrap();
    assert_eq!(config.pids(), [Pid::new(7)]);
    assert_eq!(config.cluster(), Some("orders"));
}

#[test]
fn pids_keep_the_order_of_the_file() {
    let config: Config = with_servers(&[
        r#"{"mypid": 9, "url": "a:1"}"#,
        r#"{"url": "b:1", "mypid": 0}"#,
        r#"{"mypid": 4294967295, "url": "c:1"}"#,
    ])
    .parse()
    .unwrap();
    assert_eq!(config.pids(), [9, 0, u32::MAX].map(Pid::new));
    assert_eq!(config.url(Pid::new(0)), Some("tcp://b:1"));
    assert_eq!(config.url(Pid::new(1)), None);
}

#[test]
fn urls_are_normalised() {
    for (listed, url) in [
        ("127.0.0.1:34465", "tcp://127.0.0.1:34465"),
        ("tcp://127.0.0.1:34465", "tcp://127.0.0.1:34465"),
        ("TCP://127.0.0.1:034465", "tcp://127.0.0.1:34465"),
        ("Db-1.Example.COM:65535", "tcp://db-1.example.com:65535"),
        ("node_1:65537", "tcp://node_1:1"),
        ("db-1.example.com.:1", "tcp://db-1.example.com.:1"),
        ("[::1]:34465", "tcp://[::1]:34465"),
        ("tcp://[0:0:0:0:0:0:0:1]:100001", "tcp://[::1]:34465"),
        ("[FE80::0001%eth0]:1", "tcp://[fe80::1%eth0]:1"),
        ("ipc:///run/orders/1", "ipc:///run/orders/1"),
        ("ipc:///run//./With Space", "ipc:///run/With Space"),
    ] {
        assert_eq!(normalised(listed).as_deref(), Some(url), "of {listed}");
    }
}

#[test]
fn a_path_may_have_107_bytes() {
    let longest = format!("ipc:///{}", "x".repeat(106));
    assert_eq!(normalised(&longest).as_ref(), Some(&longest));
    let error = with_urls(&[&format!("{longest}x")]).parse::<Config>().unwrap_err();
    assert_has(&error.to_string(), &["the path has 108 bytes"], &longest);
}

#[test]
fn the_path_of_another_servers_lock_file_is_rejected() {
    for urls in [["ipc:///a", "IPC:////./a.lock"], ["ipc:///a.lock", "ipc:///a"]] {
        let text = with_urls(&urls);
        let message = text.parse::<Config>().unwrap_err().to_string();
        assert_has(&message, &["(pid 2)", urls[0], urls[1], "of pid 1", "`PATH.lock`"], &text);
    }
    with_urls(&["ipc:///a", "ipc:///b.lock", "a:1", "a.lock:1"]).parse::<Config>().unwrap();
}

#[test]
fn a_byte_order_mark_is_skipped() {
    let text = with_urls(&["a:1"]);
    let marked: Config = format!("\u{feff}{text}").parse().unwrap();
    assert_eq!(marked, text.parse().unwrap());
}

#[test]
fn an_optional_field_may_be_null() {
    let unset: Config = r#"{"object": {"total": 1, "cluster": null, "Servers": [
            {"mypid": 1, "url": "a:1", "listen": null, "public_key": null}]}}"#
        .parse()
        .unwrap();
    assert_eq!(unset, with_urls(&["a:1"]).parse().unwrap());
}

#[test]
fn info_is_any_json_even_null() {
    let config: Config =
        with_servers(&[r#"{"mypid": 1, "url": "a:1", "info": null}"#]).parse().unwrap();
    assert_eq!(config.info(Pid::new(1)), Some(&Value::Null));
}

/// Comparing each server with all earlier ones would take many times the bound.
#[test]
fn a_long_list_of_servers_loads() {
    const SERVERS: usize = 50_000;
    let server =
        |pid| format!(r#"{{"mypid": {pid}, "url": "ipc:///{pid}", "public_key": "a{pid:063}"}}"#);
    let servers: Vec<String> = (0..SERVERS).map(server).collect();
    let text = with_servers(&servers.iter().map(String::as_str).collect::<Vec<_>>());
    let config = within_bound("the configuration loads", move || text.parse::<Config>());
    assert_eq!(config.unwrap().pids().len(), SERVERS);
}

#[test]
fn a_file_above_64_mib_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("zeros.json");
    for (length, words) in [(64 << 20, "is not JSON"), ((64 << 20) + 1, "is larger than 64 MiB")] {
        File::create(&path).unwrap().set_len(length).unwrap();
        let error = Config::load(&path).unwrap_err();
        assert_has(&error.to_string(), &["zeros.json", words], "zeros");
    }
}

/// Returns invalid texts, each with the words that its error must contain.
fn wrong_texts() -> Vec<(String, &'static [&'static str])> {
    [wrong_json(), wrong_fields(), wrong_servers(), wrong_urls()].concat()
}

fn wrong_json() -> Vec<(String, &'static [&'static str])> {
    [
        ("", ["is empty", "`object`"].as_slice()),
        (" \n\t", &["is empty"]),
        ("Servers: 1", &["is not JSON", "line 1 column 1"]),
        ("{\"object\":\n {\"total\": 1,,}}", &["is not JSON", "line 2 column 14"]),
        ("{\"object\": {", &["is not JSON", "EOF", "line 1 column 12"]),
        (r#"{"object": {"total": 1, "Servers": []}} {}"#, &["trailing", "line 1 column 41"]),
        (r#"{"object": {"cluster": "\ud800"}}"#, &["is not JSON", "line 1 column"]),
        ("// orders\n{}", &["line 1 column 1", "JSON has no comments"]),
        ("{\"é\": 1,\r\n /* old */}", &["line 2 column 2", "JSON has no comments"]),
        ("{\"object\": 1 # one\n}", &["line 1 column 14", "JSON has no comments"]),
        ("\u{feff}{}\n\n// end", &["line 3 column 1", "JSON has no comments"]),
        (r#"{"object": NaN}"#, &["line 1 column 12", "no NaN or Infinity"]),
        (r#"{"object": -Infinity}"#, &["line 1 column 13", "no NaN or Infinity"]),
        ("{'object': 1}", &["line 1 column 2", "straight double quotes"]),
        ("{“object”: 1}", &["line 1 column 2", "straight double quotes"]),
        ("```json\n{}\n```", &["line 1 column 1", "Markdown"]),
        (r#"{"object": "\#"}"#, &["is not JSON", "invalid escape"]),
        (r#"{"object": "a://b" "c"}"#, &["is not JSON", "line 1 column 20"]),
        (r#"{"object": {"total": 1e999}}"#, &["is not JSON", "out of range"]),
    ]
    .map(|(text, words)| (text.to_owned(), words))
    .into()
}

fn wrong_fields() -> Vec<(String, &'static [&'static str])> {
    let object = |fields: &str| format!(r#"{{"object": {{{fields}}}}}"#);
    let server = r#"{"mypid": 1, "url": "a:1"}"#;
    vec![
        ("[]".to_owned(), &["must be an object with `object`", "not a list"]),
        ("7".to_owned(), &["must be an object with `object`", "not 7"]),
        ("{}".to_owned(), &["field `object` is missing"]),
        (r#"{"total": 1}"#.to_owned(), &["unknown field \"total\"", "known here: `object`"]),
        (r#"{"object": {}, "Object": {}}"#.to_owned(), &["field `object`", "twice"]),
        (r#"{"object": 5}"#.to_owned(), &["in `object`", "`total`, `cluster`, `Servers`", "not 5"]),
        (object(r#""Servers": []"#), &["in `object`", "field `total` is missing"]),
        (object(r#""total": 1"#), &["in `object`", "field `Servers` is missing", "a list"]),
        (
            object(r#""total": 1, "server": []"#),
            &["unknown field \"server\"", "`total`, `cluster`, `Servers`"],
        ),
        (object(r#""total": 1, "TOTAL": 1"#), &["field `total`", "twice"]),
        (object(r#""total": "1", "Servers": []"#), &["field `total`", "number", "not \"1\""]),
        (object(r#""total": -1, "Servers": []"#), &["field `total`", "not -1"]),
        (object(r#""total": 1.5, "Servers": []"#), &["field `total`", "not 1.5"]),
        (object(r#""total": null, "Servers": []"#), &["field `total`", "not null"]),
        (object(r#""total": 1, "Servers": {}"#), &["field `Servers`", "a list", "not an object"]),
        (object(r#""total": 0, "Servers": []"#), &["`Servers` is empty", "at least one"]),
        (
            object(&format!(r#""total": 2, "Servers": [{server}]"#)),
            &["`total` is 2", "`Servers` lists 1"],
        ),
        (
            object(&format!(r#""total": 1, "cluster": " ", "Servers": [{server}]"#)),
            &["`cluster` is blank", "leave the field out"],
        ),
        (
            object(&format!(r#""total": 1, "cluster": 3, "Servers": [{server}]"#)),
            &["field `cluster` must be a string", "not 3"],
        ),
    ]
}

fn wrong_servers() -> Vec<(String, &'static [&'static str])> {
    let good = r#"{"mypid": 1, "url": "a:1"}"#;
    [
        ("5", ["server 2:", "`mypid`, `url`", "not 5"].as_slice()),
        ("{}", &["server 2:", "field `mypid` is missing", "whole number"]),
        (r#"{"mypid": 7}"#, &["server 2 (pid 7):", "field `url` is missing", "`host:port`"]),
        (r#"{"MYPID": 7, "port": 1}"#, &["server 2 (pid 7):", "unknown field \"port\"", "`url`"]),
        (r#"{"mypid": 7, "voter": false}"#, &["unknown field \"voter\"", "move it into `info`"]),
        (r#"{"mypid": 7, "mypid": 8}"#, &["server 2 (pid 7):", "field `mypid`", "twice"]),
        (r#"{"mypid": 7, "url": "", "Url": ""}"#, &["server 2 (pid 7):", "field `url`", "twice"]),
        (r#"{"mypid": "7", "url": "b:1"}"#, &["server 2:", "`mypid`", "number", "not \"7\""]),
        (r#"{"mypid": -1, "url": "b:1"}"#, &["server 2:", "`mypid`", "from 0", "not -1"]),
        (r#"{"mypid": 4294967296, "url": "b:1"}"#, &["server 2:", "to 4294967295", "not 42949672"]),
        (r#"{"mypid": 1.0, "url": "b:1"}"#, &["server 2:", "`mypid`", "whole", "not 1.0"]),
        (r#"{"mypid": 7, "url": 34465}"#, &["server 2 (pid 7):", "`url`", "string", "not 34465"]),
        (r#"{"mypid": 1, "url": "b:1"}"#, &["server 2 (pid 1):", "`mypid` is 1", "server 1"]),
        (r#"{"mypid": 7, "url": "A:1"}"#, &["server 2 (pid 7):", "\"A:1\"", "tcp://a:1", "pid 1"]),
        (r#"{"mypid": 7, "url": "a:65537"}"#, &["server 2 (pid 7):", "a:65537", "tcp://a:1"]),
        (r#"{"mypid": 7, "url": "tcp://a:1"}"#, &["server 2 (pid 7):", "tcp://a:1", "its own"]),
    ]
    .map(|(server, words)| (with_servers(&[good, server]), words))
    .into()
}

fn wrong_urls() -> Vec<(String, &'static [&'static str])> {
    [
        ("", ["server 1 (pid 1)", "field `url` is \"\"", "no port"].as_slice()),
        ("127.0.0.1", &["no port", "`host:port`"]),
        ("127.0.0.1:", &["no port"]),
        ("[::1]", &["no port"]),
        ("127.0.0.1:0", &["port 0", "1 to 65535"]),
        ("127.0.0.1:131072", &["port 131072", "wraps to 0"]),
        ("127.0.0.1:http", &["invalid port \"http\""]),
        ("127.0.0.1:+80", &["invalid port \"+80\""]),
        ("127.0.0.1:-1", &["invalid port \"-1\""]),
        ("127.0.0.1:99999999999999999999", &["invalid port", "1 to 65535"]),
        ("127.0.0.1:80/path", &["invalid port \"80/path\""]),
        (":34465", &["no host"]),
        ("tcp://:34465", &["no host"]),
        ("*:34465", &["`*` is a wildcard", "no peer can connect", "`listen`"]),
        ("0.0.0.0:34465", &["`0.0.0.0` is a wildcard"]),
        ("[::]:34465", &["`::` is a wildcard"]),
        ("[::ffff:0.0.0.0]:34465", &["is a wildcard"]),
        ("::1:34465", &["must stand in brackets", "`[::1]:4001`"]),
        ("fe80::1", &["must stand in brackets"]),
        ("[::1:34465", &["invalid IPv6 address", "`[::1]:4001`"]),
        ("[127.0.0.1]:34465", &["invalid IPv6 address"]),
        ("[fe80::1]:34465", &["needs the network interface"]),
        ("[::1%]:34465", &["invalid IPv6 address"]),
        ("my host:34465", &["invalid host \"my host\""]),
        (" localhost:34465", &["invalid host \" localhost\""]),
        ("a..b:34465", &["invalid host \"a..b\""]),
        ("a:b:34465", &["invalid host \"a:b\""]),
        ("a\0:34465", &["invalid host"]),
        ("256.0.0.1:34465", &["invalid IPv4 address \"256.0.0.1\"", "0 to 255"]),
        ("127.1:34465", &["invalid IPv4 address \"127.1\""]),
        (
            "http://127.0.0.1:34465",
            &["unknown scheme `http`", "`tcp://host:port` or `ipc:///path`"],
        ),
        ("ipc://", &["must begin with `/`", "`ipc:///path`"]),
        ("ipc://run/1", &["must begin with `/`"]),
        ("ipc://*", &["must begin with `/`"]),
        ("ipc:///", &["the name of a file"]),
        ("ipc:///run/", &["the name of a file"]),
        ("ipc:///a\0b", &["control characters"]),
    ]
    .map(|(url, words)| (with_urls(&[url]), words))
    .into()
}

#[track_caller]
fn assert_has(message: &str, words: &[&str], text: &str) {
    for word in words {
        assert!(message.contains(word), "{message:?} lacks {word:?}, for {text}");
    }
    assert!(!message.contains('\n'), "{message:?} has more than one line, for {text}");
}

#[test]
fn errors_name_the_file_and_the_fault() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("wrong.json");
    let name = path.to_str().unwrap();
    for (text, words) in wrong_texts() {
        fs::write(&path, &text).unwrap();
        let message = format!("{:?}", Config::load(&path).expect_err(&text));
        assert_has(&message, words, &text);
        assert_has(&message, &[name], &text);
        let error = text.parse::<Config>().expect_err(&text);
        assert_eq!(format!("{error:?}"), message.replace(name, "the configuration"));
        assert_eq!(error.io_error_kind(), None);
        let source = error.source().map(ToString::to_string);
        assert!(!source.is_some_and(|source| error.to_string().contains(&source)), "{error}");
    }
}

#[test]
fn unreadable_files_are_named_with_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("latin1.json");
    let message = || format!("{:?}", Config::load(&path).unwrap_err());
    assert_has(&message(), &["cannot read", "latin1.json", "No such file"], "no file");
    fs::write(&path, b"{\"object\": \"caf\xe9\"}").unwrap();
    assert_has(&message(), &["latin1.json", "is not UTF-8", "index 15"], "Latin 1");
}

#[test]
fn normalising_a_url_twice_changes_nothing() {
    let schemes = ["", "", "tcp://", "TCP://", "ipc:///", "ipc://", "x://"];
    let pieces = ["a", "B", "é", "\0", ".", "/", "/./", "%", "[::1]", "[::", "]", ":", "127.0.0.1"];
    let ports = ["", ":1", ":34465", ":100001", ":65536", ":0", ":"];
    let mut rng = fastrand::Rng::with_seed(34465);
    for _ in 0..2_000 {
        let middle: String = (0..rng.u8(..5)).filter_map(|_| rng.choice(pieces)).collect();
        let listed = [rng.choice(schemes).unwrap(), &middle, rng.choice(ports).unwrap()].concat();
        if let Some(url) = normalised(&listed) {
            assert!(!url.contains('\0'), "{listed:?}");
            assert_eq!(normalised(&url), Some(url), "{listed:?}");
        }
    }
}
