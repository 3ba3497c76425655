//! `init`. The tests in `replication/lab/tests/runbook` deploy the files that it writes.

use std::fs;

use harness::{Process, Site};
use raft_replica::Config;

use crate::support::{Operate, expect_end};

#[test]
fn the_files_are_complete_and_the_script_runs() {
    let site = Site::empty();
    site.expect("init shop --port 9000 --options --insecure", 0, "./cluster install");
    for entry in fs::read_dir(site.directory()).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            assert!(!fs::read_to_string(&path).unwrap().contains("__"), "{}", path.display());
        }
    }
    assert!(site.read("shop.service").contains("secret.key --insecure $OPTIONS"));
    assert!(site.read("config.json").contains("10.0.0.1:9000"));
    Config::load(site.path("config.json")).unwrap();
    expect_end(Process::spawn(site.command(site.path("cluster")).arg("--help")), 0, "rollback");
}

#[test]
fn nothing_is_written_beside_an_existing_file_or_for_an_unusable_name_or_port() {
    let site = Site::empty();
    site.expect("init Shop", 2, "lower-case");
    site.expect("init cluster", 1, "rename your program");
    site.expect("init shop --port 443", 2, "below 1024");
    site.expect("init shop --update-script", 1, "shop.service is missing");
    site.write("kubernetes.yaml", "mine");
    site.expect("init shop", 1, "kubernetes.yaml exists already");
    assert_eq!(fs::read_dir(site.directory()).unwrap().count(), 1);
}

#[test]
fn an_update_replaces_only_the_script_and_keeps_existing_rules_for_git() {
    let site = Site::empty();
    site.write(".gitignore", "/mine");
    site.expect("init shop", 0, "./cluster install");
    let script = site.read("cluster");
    let rules = site.read(".gitignore");
    assert!(rules.starts_with("/mine\n") && rules.contains("\n/clients/\n"), "{rules}");

    site.write("cluster", "an older script");
    site.write("settings", "my settings");
    site.expect("init shop --update-script", 0, "script of this raftctl");
    assert_eq!(site.read("cluster"), script);
    assert_eq!(site.read("settings"), "my settings");
    assert_eq!(site.read(".gitignore"), rules);
    expect_end(Process::spawn(site.command(site.path("cluster")).arg("--help")), 0, "rollback");
}
