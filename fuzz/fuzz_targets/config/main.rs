//! Tests the configuration loader. An input that begins with [`GENERATED`] selects JSON that is
//! nearly valid. Any other input is the file itself.
//!
//! The loader must not panic, and a loaded configuration must keep the invariants of `Config`.

#![no_main]

mod draft;

use std::collections::{BTreeSet, HashSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use arbitrary::Unstructured;
use libfuzzer_sys::fuzz_target;
use raft_cluster::{Config, ConfigError, PublicKey};
use serde_json::{Value, json};

const GENERATED: u8 = 0;

/// The longest path of a socket, in bytes.
const LONGEST_PATH: usize = 107;

fuzz_target!(|data: &[u8]| {
    match data.split_first() {
        Some((&GENERATED, rest)) => {
            let Ok(draft) = draft::generate(&mut Unstructured::new(rest)) else { return };
            check(draft.to_string().parse());
        }
        _ => check(String::from_utf8_lossy(data).parse()),
    }
});

fn check(loaded: Result<Config, ConfigError>) {
    match loaded {
        Ok(config) => check_config(&config),
        Err(error) => assert!(!format!("{error} {error:?}").is_empty()),
    }
}

/// Checks the invariants, and that the configuration survives a round trip through JSON.
fn check_config(config: &Config) {
    let pids = config.pids();
    assert!(!pids.is_empty(), "there is a server");
    assert_eq!(pids.iter().collect::<BTreeSet<_>>().len(), pids.len(), "pids are unique");
    let urls: Vec<&str> =
        pids.iter().map(|pid| config.url(*pid).expect("each has a url")).collect();
    assert_eq!(urls.iter().collect::<BTreeSet<_>>().len(), urls.len(), "addresses are unique");
    for url in &urls {
        check_url(url);
    }
    check_keys(config);
    assert!(config.cluster().is_none_or(|name| !name.trim().is_empty()), "the name is not blank");
    for warning in config.warnings() {
        assert!(!warning.is_empty());
    }

    let again: Config = to_json(config).parse().expect("the round trip loads");
    assert_eq!(to_json(&again), to_json(config));
    assert!(again.warnings().is_empty(), "the round trip has no warnings");
}

/// Checks that keys are listed for all servers or for none, and that they are unique.
fn check_keys(config: &Config) {
    let lists: Vec<&[PublicKey]> =
        config.pids().iter().map(|pid| config.public_keys(*pid)).collect();
    let without = lists.iter().filter(|keys| keys.is_empty()).count();
    assert!([0, lists.len()].contains(&without), "all have keys or none");
    assert!(lists.iter().all(|keys| keys.len() <= 2), "a server has two keys at most");
    let keys = lists.concat();
    assert_eq!(keys.iter().collect::<HashSet<_>>().len(), keys.len(), "keys are unique");
    for (pid, keys) in config.pids().iter().zip(lists) {
        assert_eq!(config.public_key(*pid), keys.first().copied());
    }
}

fn to_json(config: &Config) -> String {
    let servers = config.pids().iter().map(|pid| {
        let mut server = json!({"mypid": pid, "url": config.url(*pid)});
        let keys = config.public_keys(*pid);
        if !keys.is_empty() {
            server["public_key"] = keys.iter().map(PublicKey::to_string).collect();
        }
        if let Some(info) = config.info(*pid) {
            server["info"] = info.clone();
        }
        server
    });
    let servers: Vec<Value> = servers.collect();
    let mut object = json!({"total": servers.len(), "Servers": servers});
    if let Some(name) = config.cluster() {
        object["cluster"] = name.into();
    }
    json!({"object": object}).to_string()
}

/// Checks that libzmq can use the URL.
fn check_url(url: &str) {
    if let Some(path) = url.strip_prefix("ipc://") {
        assert!(path.starts_with('/') && path.len() <= LONGEST_PATH, "{url:?}");
        assert!(!path.ends_with('/') && !path.contains(char::is_control), "{url:?}");
        return;
    }
    let authority = url.strip_prefix("tcp://").expect("there is no third scheme");
    let (host, port) = authority.rsplit_once(':').expect("there is a port");
    assert_ne!(port.parse::<u16>(), Ok(0), "{url:?}");
    assert!(port.parse::<u16>().is_ok() && !port.starts_with(['+', '0']), "{url:?}");
    if let Some(address) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        let address = address.split('%').next().unwrap_or_default();
        let address: Ipv6Addr = address.parse().expect("an IPv6 address in brackets");
        assert!(!address.is_unspecified(), "{url:?}");
    } else {
        let allowed =
            |c: char| c.is_ascii_alphanumeric() && !c.is_ascii_uppercase() || "-_.".contains(c);
        assert!(!host.is_empty() && host.chars().all(allowed), "{url:?}");
        assert_ne!(host.parse(), Ok(Ipv4Addr::UNSPECIFIED), "{url:?}");
    }
}
