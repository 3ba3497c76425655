//! `init`. `.ci/playbooks` checks the syntax of the files that it writes, and the tests in
//! `replication/lab/tests/runbook` deploy them.

use std::fs;

use harness::Site;
use raft_replica::Config;
use serde_json::Value;

use crate::support::Operate;

#[test]
fn the_files_have_the_options_and_keep_existing_rules_for_git() {
    let site = Site::empty();
    site.write(".gitignore", "/mine");
    let written: Value =
        site.stdout("init shop --port 9000 --options --insecure --json").parse().unwrap();
    for file in written["files"].as_array().unwrap() {
        assert!(!site.read(file.as_str().unwrap()).contains("__"), "{file}");
    }
    let variables = site.read("group_vars/all.yml");
    assert!(variables.contains("\noptions: \"--insecure\"\nclient_port: 9000\n"), "{variables}");
    Config::load(site.path("kubernetes.json")).unwrap();
    let rules = site.read(".gitignore");
    assert!(rules.starts_with("/mine\n") && rules.contains("\n/clients/\n"), "{rules}");
}

#[test]
fn nothing_is_written_beside_an_existing_file_or_for_an_unusable_name_or_port() {
    let site = Site::empty();
    site.expect("init Shop", 2, "lower-case");
    site.expect("init raftctl", 1, "rename your program");
    site.expect("init shop --port 443", 2, "below 1024");
    site.write("kubernetes.yaml", "mine");
    site.expect("init shop", 1, "kubernetes.yaml exists already");
    assert_eq!(fs::read_dir(site.directory()).unwrap().count(), 1);
}
