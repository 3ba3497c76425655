//! Tests of the parser that need no file.

use super::*;

/// Parses a configuration of servers 1, 2 and so on with these urls.
fn parse(urls: &[&str]) -> Result<Config, ConfigError> {
    let server = |(pid, url)| serde_json::json!({"mypid": pid, "url": url});
    let servers: Vec<_> = (1..).zip(urls).map(server).collect();
    serde_json::json!({"object": {"total": urls.len(), "Servers": servers}}).to_string().parse()
}

#[test]
fn the_path_of_another_servers_lock_file_is_rejected() {
    // The order does not matter, nor does the spelling of the path.
    let pairs = [
        ["ipc:///run/a", "ipc:///run/a.lock"],
        ["ipc:///run/a", "IPC:///run//./a.lock"],
        ["ipc:///run/a.lock", "ipc:///run/a"],
        ["ipc:///run/a.lock", "ipc:///run/a.lock.lock"],
    ];
    for [former, later] in pairs {
        let error = parse(&["127.0.0.1:34465", former, later]).unwrap_err();
        assert!(matches!(error, ConfigError::PathOfLock { first, .. } if first == Pid::new(2)));
        assert_eq!(
            error.to_string(),
            format!(
                "the configuration, server 3 (pid 3): field `url` is {later:?}, which \
                 conflicts with {former:?} of pid 2: a server also locks the file `PATH.lock` \
                 beside its own path; rename one of the two"
            )
        );
    }
}

#[test]
fn info_is_returned_as_the_application_wrote_it() {
    let config: Config = r#"{"object": {"total": 3, "Servers": [
        {"mypid": 1, "url": "a:1", "INFO": {"clients": ["a:80", null], "weight": 1.5}},
        {"mypid": 2, "url": "b:1", "info": null},
        {"mypid": 3, "url": "c:1"}]}}"#
        .parse()
        .unwrap();
    let info = |pid| config.info(Pid::new(pid));
    let written = serde_json::json!({"clients": ["a:80", null], "weight": 1.5});
    assert_eq!(info(1), Some(&written));
    assert!(info(2).is_none_or(Value::is_null));
    assert_eq!((info(3), info(9)), (None, None));
}

#[test]
fn urls_that_only_resemble_lock_files_are_accepted() {
    for harmless in [["ipc:///run/a", "ipc:///run/b.lock"], ["a:1", "a.lock:1"]] {
        parse(&harmless).unwrap();
    }
}
