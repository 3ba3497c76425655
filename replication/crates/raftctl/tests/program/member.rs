//! `member` and `config`.

use harness::{Process, Site, wait_until};
use raft_replica::{Config, Pid, PublicKey};
use serde_json::json;

use crate::support::{Operate, expect_end};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREE: Pid = Pid::new(3);

#[test]
fn a_server_is_added_promoted_and_removed_and_each_command_can_be_repeated() {
    let site = Site::of(&[1]);
    let one = site.start(1);
    let original = site.read("config.json");
    let url = site.url(2);
    let add = format!(r#"-d 1 member add 2 {url} --learner --info {{"a":1}} --config config.json"#);
    let adding = site.spawn(&add);
    // The new server gets its file while the command waits for it.
    wait_until(|| site.config().pids() == [ONE, TWO]);
    // The command holds no lock while it waits.
    site.stdout("member promote 1 --file-only --config config.json");
    let _two = site.start(2);
    expect_end(adding, 0, "lists server 2 as a learner");
    site.expect(&add, 0, "No step is needed");
    assert!(!one.status().members[1].voter);
    assert_eq!(site.config().info(TWO), Some(&json!({"a": 1, "voter": false})));

    for _ in 0..2 {
        site.expect("-d 1 member promote 2 --config config.json", 0, "server 2 as a voter");
        assert!(one.status().members[1].voter);
        assert_eq!(site.config().info(TWO), Some(&json!({"a": 1, "voter": true})));
    }
    for _ in 0..2 {
        site.expect("-d 1 member remove 2 --config config.json", 0, "does not list server 2");
        assert_eq!(one.status().members.len(), 1);
        assert_eq!(site.read("config.json"), original);
    }
}

#[test]
fn an_addition_that_has_timed_out_completes_when_it_is_repeated() {
    let site = Site::of(&[1]);
    let one = site.start(1);
    let add = format!("-d 1 member add 2 {} --config config.json", site.url(2));
    // On a slow machine, an attempt can time out even before it has added the server to the file.
    wait_until(|| {
        site.until(&format!("{add} --timeout 500ms"), 1, "waits for server 2 to start");
        site.config().pids() == [ONE, TWO]
    });
    let _two = site.start(2);
    site.expect(&add, 0, "server 2 as a voter");
    assert!(one.status().members[1].voter);
}

#[test]
fn a_dry_run_changes_nothing_and_fails_if_the_change_would_wait() {
    let site = Site::of(&[1, 2, 3]);
    let mut servers = site.start_all();
    site.until("-d 1 member remove 2 --dry-run", 0, "nothing has changed");
    drop(servers.pop());
    site.until("-d 1 member remove 2 --dry-run", 1, "At present");
    assert_eq!(servers[0].status().target, [ONE, TWO, THREE]);
}

#[test]
fn a_leader_removes_itself() {
    let site = Site::of(&[1, 2]);
    let _servers = site.start_all();
    site.until("-d 1 transfer-leader 1", 0, "server 1 leads");
    site.expect("-d 1 member remove 1 --config config.json", 0, "does not list server 1");
    assert_eq!(site.config().pids(), [TWO]);
}

#[test]
fn an_outdated_file_drops_no_server() {
    let site = Site::of(&[1, 2]);
    let servers = site.start_all();
    site.list(&[1]);
    let add = format!("-d 1 member add 3 {} --no-wait --config config.json", site.url(3));
    site.expect(&add, 0, "warning: config.json differs from the cluster's list");
    assert_eq!(servers[0].status().target, [ONE, TWO, THREE]);
    assert_eq!(site.config().pids(), [ONE, THREE]);
}

#[test]
fn simultaneous_commands_never_undo_each_other() {
    let site = Site::of(&[1]);
    let servers = site.start_all();
    let mut commands = Vec::new();
    for pid in 2..8 {
        let add = format!("-d 1 member add {pid} {} --learner --no-wait", site.url(pid));
        commands.push((pid, site.spawn(&add)));
    }
    let mut expected = vec![ONE];
    for (pid, mut command) in commands {
        if command.finish().code == Some(0) {
            expected.push(Pid::new(pid));
        }
    }
    let target = servers[0].status().target;
    assert!(expected.len() > 1);
    assert!(expected.iter().all(|pid| target.contains(pid)), "{expected:?} {target:?}");
}

#[test]
fn a_refused_change_leaves_the_cluster_and_the_file_alone() {
    let site = Site::of(&[1]);
    let servers = site.start_all();
    let original = site.read("config.json");
    let own_url = site.url(1);
    for (change, reason) in [
        ("add 1 other:1".to_owned(), "listed already"),
        (format!("add 1 {own_url} --learner"), "listed already"),
        (format!("add 2 {own_url}"), "would be invalid"),
        ("promote 2".to_owned(), "not listed"),
        ("remove 1".to_owned(), "the only one"),
    ] {
        site.expect(&format!("-d 1 member {change} --config config.json"), 1, reason);
    }
    assert_eq!(site.read("config.json"), original);

    site.expect("-d 1 member add 2 b:2 --config missing.json", 1, "missing.json");
    site.list(&[1, 3]);
    let add = format!("-d 1 member add 2 {} --config config.json", site.url(3));
    site.expect(&add, 1, "config.json would be invalid");
    assert_eq!(servers[0].status().target, [ONE]);
}

#[test]
fn file_only_needs_no_server_and_keeps_all_other_bytes() {
    let site = Site::of(&[1]);
    let before = r#"{"object": {"total": 1, "cluster": "c", "Servers": [
        {"mypid": 1, "URL": "a:1", "listen": "0.0.0.0:1", "info": {"z": 1.50, "a": 2}}]}}"#;
    let after = r#"{"object": {"total": 2, "cluster": "c", "Servers": [
        {"mypid": 1, "URL": "x:1", "listen": "0.0.0.0:1", "info": {"z": 1.50, "a": 2}},
        {"mypid": 2, "url": "b:2", "info": [2]}]}}"#;
    site.write("config.json", before);
    site.stdout("member update 1 --url x:1 --file-only --config config.json");
    site.stdout("member add 2 b:2 --info [1] --file-only --config config.json");
    site.stdout("member update 2 --info [2] --file-only --config config.json");
    assert_eq!(site.read("config.json"), after);
}

#[test]
fn parallel_edits_of_a_file_lose_no_change() {
    let site = Site::of(&[1]);
    let add =
        |pid| site.spawn(&format!("member add {pid} h:{pid} --file-only --config config.json"));
    for command in Vec::from_iter((2..=10).map(add)) {
        expect_end(command, 0, "as a voter");
    }
    assert_eq!(site.config().pids().len(), 10);
}

#[test]
#[cfg(target_os = "linux")]
fn an_edit_that_waits_for_the_lock_brings_back_no_key_that_is_revoked_meanwhile() {
    let site = Site::of(&[1]);
    site.stdout("keygen --all");
    site.stdout("keygen --pid 1 --replace");
    let with_both_keys = site.read("config.json");
    site.stdout("keygen --pid 1 --retire");
    let with_new_key = site.read("config.json");
    site.configure(&with_both_keys);

    let path = site.directory().canonicalize().unwrap();
    let folder = std::fs::File::open(&path).unwrap();
    folder.lock().unwrap();
    let update = site.spawn("member update 1 --url moved:1 --file-only --config config.json");
    // The command opens the folder in order to lock it.
    wait_until(|| {
        let mut open_files =
            std::fs::read_dir(format!("/proc/{}/fd", update.id())).unwrap().flatten();
        open_files.any(|file| file.path().read_link().is_ok_and(|target| target == path))
    });
    site.configure(&with_new_key);
    folder.unlock().unwrap();

    expect_end(update, 0, "moved:1");
    assert_eq!(site.read("config.json"), with_new_key.replace(&site.url(1), "moved:1"));
}

#[test]
fn a_new_info_keeps_the_role_of_its_server() {
    let site = Site::of(&[1]);
    let member = |change: &str| format!("member {change} --file-only --config config.json");
    site.stdout(&member("add 2 b:2 --learner"));
    site.stdout(&member(r#"update 2 --info {"rack":7}"#));
    site.expect(&member(r#"update 2 --info {"voter":true}"#), 1, "cannot change the role");
    site.expect(&member(r#"update 2 --info {"voter":"no"}"#), 1, "must be `true` or `false`");
    site.expect(&member("update 2 --info [7]"), 1, "must be an object");
    assert_eq!(site.config().info(TWO), Some(&json!({"rack": 7, "voter": false})));
}

#[test]
fn config_prints_the_list_of_the_cluster_with_the_local_fields_of_a_file() {
    let site = Site::of(&[1]);
    let named = site.read("config.json").replace(r#""total""#, r#""cluster":"c","total""#);
    site.write("config.json", &named);
    let _servers = site.start_all();
    site.stdout(&format!("-d 1 member add 2 {} --learner --no-wait", site.url(2)));
    let old = r#"{"object": {"total": 2, "Servers": [
        {"mypid": 1, "url": "old:1", "Listen": "0.0.0.0:1", "info": 7}, {"mypid": 3, "url": "c:3"}]}}"#;
    site.write("old.json", old);

    let config: Config = site.stdout("-d 1 config --config old.json").parse().unwrap();
    assert_eq!(config.cluster(), Some("c"));
    assert_eq!(config.pids(), [ONE, TWO]);
    assert_eq!(config.url(ONE), Some(site.url(1).as_str()));
    assert_eq!(config.info(TWO), Some(&json!({"voter": false})));
    assert_eq!(config.listen(ONE), Some("0.0.0.0:1".parse().unwrap()));
    assert_eq!(config.info(ONE), Some(&json!(7)));
    assert_eq!(site.read("old.json"), old);

    site.write("new.json", site.stdout("-d 1 config"));
    site.expect("-d 1 member remove 2 --config new.json", 0, "does not list server 2");
    assert_eq!(Config::load(site.path("new.json")).unwrap(), site.config());
}

#[test]
fn member_update_rotates_a_key_and_member_add_needs_one() {
    let site = Site::of(&[1]);
    site.stdout("keygen --all");
    let servers = site.start_all();
    let old = site.config().public_key(ONE).unwrap();
    let new = site.stdout("keygen --out new.key").parse().unwrap();
    let update = "-d 1 member update 1 --config config.json";
    site.expect(&format!("{update} --add-key {new}"), 0, "done: accept the key");
    site.expect(&format!("{update} --key {new}"), 1, "drops the key that server 1 uses");
    assert_eq!(site.config().public_keys(ONE), [old, new]);

    drop(servers);
    std::fs::rename(site.path("new.key"), site.path("server-1.key")).unwrap();
    let _servers = site.start_all();
    site.expect(&format!("{update} --key {new}"), 0, "done: revoke the key");
    assert_eq!(site.config().public_keys(ONE), [new]);

    let add = format!("-d 1 member add 2 {} --config config.json --no-wait", site.url(2));
    site.expect(&add, 1, "public_key");
    site.expect(&format!("{add} --key {old}"), 1, "was revoked");
    let key = site.stdout("keygen --out server-2.key");
    site.stdout(&format!("{add} --key {}", key));
    let _two = site.start(2);
    site.until("-d 2 ready", 0, "yes");
}

#[test]
fn a_change_between_the_steps_of_a_rotation_drops_no_new_key_and_brings_back_no_retired_one() {
    let site = Site::of(&[1]);
    site.stdout("keygen --all");
    let servers = site.start_all();
    let old = site.config().public_key(ONE).unwrap();
    site.stdout("keygen --pid 1 --replace");
    let new = site.config().public_keys(ONE)[1];
    let changes = [
        "promote 1".to_owned(),
        r#"update 1 --info {"rack":7}"#.to_owned(),
        format!("update 1 --url {}", site.url(1)),
    ];
    let warning = "warning: config.json differs from the cluster's list";
    for change in &changes {
        site.expect(&format!("-d 1 member {change} --config config.json"), 0, warning);
        assert_eq!(site.config().public_keys(ONE), [old, new], "{change}");
    }
    site.expect("-d 1 reconfigure config.json", 0, &format!("done: accept the key {new}"));

    drop(servers);
    std::fs::rename(site.path("server-1.new.key"), site.key_file(1)).unwrap();
    let _servers = site.start_all();
    site.stdout("keygen --pid 1 --retire");
    let repeated_addition = format!("update 1 --add-key {new}");
    for change in changes.iter().chain([&repeated_addition]) {
        site.expect(&format!("-d 1 member {change} --config config.json"), 0, warning);
        assert_eq!(site.config().public_keys(ONE), [new], "{change}");
    }
    site.expect("-d 1 reconfigure config.json", 0, &format!("done: revoke the key {old}"));
}

#[test]
fn an_update_or_promotion_takes_only_the_named_fields_from_the_cluster() {
    let site = Site::of(&[1]);
    let _servers = site.start_all();
    let url = site.url(1);
    let ahead = r#"{"object": {"total": 2, "Servers": [
        {"mypid": 1, "url": "ipc:///moved", "info": {"voter": false}},
        {"mypid": 2, "url": "ipc:///added"}]}}"#;
    for (change, expected_url, expected_info) in [
        (r#"update 1 --info {"a":1}"#, "ipc:///moved", json!({"a": 1, "voter": false})),
        (r#"update 1 --info {"voter":true}"#, "ipc:///moved", json!({"voter": true})),
        (&format!("update 1 --url {url}"), &url, json!({"voter": false})),
        ("promote 1", "ipc:///moved", json!({"voter": true})),
    ] {
        site.configure(ahead);
        site.stdout(&format!("-d 1 member {change} --config config.json"));
        assert_eq!(site.config().url(ONE), Some(expected_url), "{change}");
        assert_eq!(site.config().info(ONE), Some(&expected_info), "{change}");
    }
}

#[test]
fn a_file_that_lacks_the_updated_server_gets_its_whole_entry() {
    let site = Site::of(&[1]);
    let _servers = site.start_all();
    site.stdout(&format!("-d 1 member add 2 {} --learner --no-wait", site.url(2)));
    site.stdout(r#"-d 1 member update 2 --info {"a":1} --no-wait --config config.json"#);
    assert_eq!(site.config().url(TWO), Some(site.url(2).as_str()));
    assert_eq!(site.config().info(TWO), Some(&json!({"a": 1, "voter": false})));
}

#[test]
fn the_warning_about_a_differing_file_names_a_command_that_shows_the_difference() {
    let site = Site::of(&[1]);
    let servers = site.start_all();
    site.list(&[1, 2]);
    let finished = site.spawn("-d 1 member promote 1 --config config.json").finish();
    let warning = finished.stderr.last().unwrap();
    let advice = warning.split('`').nth(1).unwrap();

    let shown = Process::spawn(site.command("sh").args(["-c", advice])).finish();
    assert!(shown.text().contains("add server 2"), "{advice}: {shown:#?}");
    assert_eq!(servers[0].status().target, [ONE]);
}

#[test]
fn adding_a_key_or_repeating_an_addition_keeps_the_keys_of_the_file() {
    let site = Site::of(&[1]);
    site.stdout("keygen --all");
    let _servers = site.start_all();
    let member = |change: &str| format!("-d 1 member {change} --no-wait --config config.json");
    let old: PublicKey = site.stdout("keygen --out server-2.key").parse().unwrap();
    let add = member(&format!("add 2 {} --learner --key {old}", site.url(2)));
    site.stdout(&add);
    site.stdout("keygen --pid 2 --replace");
    let new = site.config().public_keys(TWO)[1];
    site.expect(&add, 0, "differs from the cluster's list");
    assert_eq!(site.config().public_keys(TWO), [old, new]);

    let other: PublicKey = site.stdout("keygen --out other.key").parse().unwrap();
    let add_key = member(&format!("update 2 --add-key {other}"));
    site.expect(&add_key, 1, "3 keys");
    assert_eq!(site.config().public_keys(TWO), [old, new]);

    site.stdout("keygen --pid 2 --retire");
    site.expect(&add_key, 0, "differs from the cluster's list");
    assert_eq!(site.config().public_keys(TWO), [new, other]);
}
