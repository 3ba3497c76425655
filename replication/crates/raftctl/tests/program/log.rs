//! `log`, and the text that it and `inspect` take from a file.

use std::fs;

use harness::Site;
use raft_replica::{Config, Pid, RequestId, ServerEntry, backup};
use serde_json::{Value, json};

use crate::support::Operate;

fn lines(site: &Site, args: &str) -> Vec<Value> {
    site.stdout(args).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_running_server_a_stopped_one_and_a_backup_list_the_commands_after_the_snapshot() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    site.expect("-d 1 snapshot", 0, "the snapshot has all entries");
    let id = RequestId::new();
    server.propose_once(id, &2).unwrap();
    server.propose(&4).unwrap();

    let log = lines(&site, "log 1");
    let contents: Vec<_> =
        log.iter().map(|line| json!([line["request_id"], line["command"]])).collect();
    assert_eq!(contents, [json!([id, 2]), json!([null, 4])]);
    site.expect("-d 1 backup file", 0, "written and verified");
    drop(server);
    assert_eq!(lines(&site, "-d 1 log"), log);
    assert_eq!(lines(&site, "log file"), log);

    let last = log[1]["index"].as_str().unwrap();
    assert_eq!(lines(&site, &format!("log file --from {last}")), log[1..]);
    site.expect("log file --from 1", 0, "a snapshot has replaced the commands before");
}

#[test]
fn each_line_says_whether_its_command_was_applied() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    let id = RequestId::new();
    server.propose_once(id, &1).unwrap();
    server.propose_once(id, &1).unwrap();
    server.propose_once(id, &2).unwrap_err();

    let outcomes: Vec<_> = lines(&site, "log 1").iter().map(|it| it["outcome"].clone()).collect();
    assert_eq!(outcomes, ["applied", "retry", "refused"]);
    assert_eq!(lines(&site, "log 1 --applied"), lines(&site, "log 1")[..1]);
}

#[test]
fn corrupt_input_fails_with_its_cause() {
    let site = Site::of(&[1]);
    site.start(1).propose(&7).unwrap();
    site.expect("-d 1 backup file", 0, "written and verified");
    let mut content = fs::read(site.path("file")).unwrap();
    content.pop();
    fs::write(site.path("file"), content).unwrap();
    site.expect("log file", 1, "corrupt or truncated");
    site.expect("log config.json", 1, "not a backup");

    fs::create_dir(site.path("empty")).unwrap();
    site.expect("log empty", 1, "cannot use the data directory");
    site.write("1/identity", "RAFT#DIR");
    site.expect("log 1", 1, "the data directory is corrupt");
    site.expect("log 1", 1, r#""command":7"#);
}

#[test]
fn inspect_escapes_the_urls_in_a_file() {
    let site = Site::of(&[1]);
    site.start(1).propose(&1).unwrap();
    let mut original = Vec::new();
    backup::from_directory(&site.data(1), &mut original).unwrap();
    let server = ServerEntry::new(Pid::new(1), "ipc:///tmp/\u{202e}tekcos");
    let config = Config::builder().entry(server).build().unwrap();
    backup::restore(&original[..], &site.path("forged"), &config, Pid::new(1)).unwrap();

    site.expect("-d forged inspect", 0, r"ipc:///tmp/\u202etekcos");
    site.expect("-d forged inspect --json", 0, r"ipc:///tmp/\u202etekcos");
}
