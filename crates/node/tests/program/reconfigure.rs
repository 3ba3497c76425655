//! SIGHUP and `--watch-config`: a server reads its files again.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;

use harness::{BOUND, Finished, Process, Signal, Site, configuration};
use raft_cluster::{Pid, Server};

use crate::support::{RunNode, Terminal, start_with_hanging_read, supervised};

/// Makes the server reload its files, and waits until it reports these changes.
fn reload(server: &Terminal, changes: &str) {
    server.node.signal(Signal::HUP);
    await_changes(server, changes);
}

fn await_changes(server: &Terminal, changes: &str) {
    let lines = server.node.stdout.until("has read its configuration again: ");
    assert!(lines[lines.len() - 1].ends_with(&format!(": {changes}")), "{lines:#?}");
}

fn await_error(server: &Terminal, error: &str) {
    let line = &server.node.stderr.until("")[0];
    assert!(line.starts_with("node: ") && line.contains(error), "{line}");
    assert!(line.ends_with("; nothing was changed"), "{line}");
}

#[test]
fn a_server_can_be_added_and_removed() {
    let site = Site::of(&[1, 2]);
    let mut servers = Terminal::two_servers(&site, &[]);
    site.list(&[1, 2, 3]);
    for server in &servers {
        reload(server, "added 3");
    }
    let third = Terminal::server(&site, 3, &["--message=here I am"]);
    for server in &mut servers {
        server.node.stdout.until("peer 3 to all: here I am");
        server.types("@3 welcome");
    }
    // A server can say goodbye only once it is connected.
    third.node.stdout.until_all(&["peer 1 to 3: welcome", "peer 2 to 3: welcome"]);

    site.list(&[1, 2]);
    for server in &servers {
        reload(server, "removed 3");
    }
    third.node.stdout.until_all(&["peer 1 has stopped", "peer 2 has stopped"]);
    servers[0].types("@3 are you there?");
    let error = servers[0].node.stderr.until("");
    assert_eq!(error, ["node: server 3 is not a peer: the peers are 2"]);
    third.node.signal(Signal::HUP);
    await_error(&third, "server 3 is not listed in the configuration, which lists 1, 2");
}

#[test]
fn a_wrong_configuration_changes_nothing() {
    let site = Site::of(&[1, 2]);
    let mut servers = Terminal::two_servers(&site, &[]);
    let good = site.read("config.json");
    let moved = configuration(&[(1, site.url(9)), (2, site.url(2))]);
    for (text, error) in [
        (good.replace("total", "sum"), "unknown field \"sum\""),
        (moved, "to move a server, stop it first"),
    ] {
        site.configure(&text);
        servers[0].node.signal(Signal::HUP);
        await_error(&servers[0], error);
    }
    fs::remove_file(site.config_file()).unwrap();
    servers[0].node.signal(Signal::HUP);
    await_error(&servers[0], "config.json: No such file");

    servers[1].types("@1 all well?");
    servers[0].node.stdout.until("peer 2 to 1: all well?");
    site.configure(&good);
    reload(&servers[0], "nothing has changed");
}

#[test]
fn json_reports_changes_and_errors() {
    let site = Site::of(&[1, 2]);
    let server = site.node(&["--pid=1", "--json", "--stay"]);
    server.stdout.until(r#"{"event":"absent","pid":1,"peer":2,"#);
    site.list(&[3, 1, 4]);
    server.signal(Signal::HUP);
    server.stdout.until_all(&[
        r#"{"event":"reconfigured","pid":1,"added":[3,4],"removed":[2],"changed":[],"at":"#,
        r#"{"event":"returned","pid":1,"peer":2,"to":2,"msg_id":0,"msg":"hello there","reason":"#,
    ]);
    site.list(&[3, 4]);
    server.signal(Signal::HUP);
    let line = server.stdout.until("configured").pop().unwrap();
    let start = r#"{"event":"not_reconfigured","pid":1,"error":"server 1 is not listed"#;
    assert!(line.starts_with(start), "{line}");
}

#[test]
fn with_all_each_server_reads_the_files() {
    let (site, node) = supervised();
    site.list(&[1, 2, 5]);
    node.signal(Signal::HUP);
    let error = node.stderr.until("");
    assert!(error[0].starts_with("[3] node: server 3 is not listed"), "{error:#?}");
    node.stdout.until_all(&[
        "[1] server 1 has read its configuration again: added 5; removed 3",
        "[2] server 2 has read its configuration again: added 5; removed 3",
    ]);
    assert!(!site.socket(5).exists(), "a server was started");
}

#[test]
fn a_watched_configuration_is_read_when_it_changes() {
    let site = Site::of(&[1, 2]);
    let mut server = Terminal::server(&site, 1, &["--watch-config", "--linger=0.2"]);
    let good = site.read("config.json");
    site.list(&[1, 2, 3]);
    await_changes(&server, "added 3");
    site.configure(&good.replace("total", "sum"));
    await_error(&server, "unknown field \"sum\"");
    // In place, as an editor may write it.
    fs::write(site.config_file(), &good).unwrap();
    await_changes(&server, "removed 3");
    server.node.signal(Signal::TERM);
    let Finished { stderr, .. } = server.node.finish();
    let is_repeated = stderr.iter().any(|line| line.contains("unknown field"));
    assert!(!is_repeated, "the error was reported more than once: {stderr:#?}");
}

/// Kubernetes mounts a `ConfigMap` this way: the file is a link into a directory that is a link
/// too, and changes the link to the directory.
#[test]
fn a_watched_configuration_may_be_behind_links() {
    let site = Site::empty();
    let mount = |name: &str, pids: &[u32]| {
        let urls: Vec<_> = pids.iter().map(|&pid| (pid, site.url(pid))).collect();
        fs::create_dir(site.path(name)).unwrap();
        fs::write(site.path(name).join("config.json"), configuration(&urls)).unwrap();
        symlink(name, site.path("..data.new")).unwrap();
        fs::rename(site.path("..data.new"), site.path("..data")).unwrap();
    };
    mount("..first", &[1, 2]);
    symlink("..data/config.json", site.config_file()).unwrap();
    let server = Terminal::server(&site, 1, &["--watch-config"]);
    mount("..second", &[1, 2, 3]);
    fs::remove_dir_all(site.path("..first")).unwrap();
    await_changes(&server, "added 3");
}

#[test]
fn a_watched_key_is_read_when_it_changes() {
    let site = Site::of(&[1, 2]);
    site.succeeds("keygen --all");
    let server = Terminal::server(&site, 1, &["--watch-config", "--secret-key=."]);
    fs::rename(site.path("server-2.key"), site.path("server-1.key")).unwrap();
    await_error(&server, "key");
}

#[test]
fn the_error_for_turning_tls_on_says_to_stop_all_servers() {
    let site = Site::of(&[1, 2]);
    let server = Terminal::server(&site, 1, &[]);
    site.succeeds("keygen --all");
    server.node.signal(Signal::HUP);
    await_error(&server, "stop the traffic and wait until it has arrived, stop all servers");
}

#[test]
fn a_server_that_waits_for_a_slow_peer_at_its_end_says_that_it_does_not_reload() {
    for is_watching in [false, true] {
        let site = Site::of(&[1, 2]);
        let peer = Server::builder(&site.config(), Pid::new(2)).inbox_capacity(0);
        let (mailbox, _peer) = peer.peer_timeout(BOUND).start().unwrap();
        let mut command = site.node_command(&["--pid=1", "--json", "--linger=60"]);
        if is_watching {
            command.arg("--watch-config");
        }
        // The server begins to finish when its inbox ends, which is at once.
        let mut server = Process::spawn(command.arg("--idle-timeout=0"));
        server.stdout.until(r#""event":"stalled""#);

        for pids in [[1, 3], [1, 4]] {
            site.list(&pids);
            if !is_watching {
                server.signal(Signal::HUP);
            }
            let line = server.stdout.until("configured").pop().unwrap();
            let start = r#"{"event":"not_reconfigured","pid":1,"error":"server 1 is ending"#;
            assert!(line.starts_with(start), "{line}");
            server.stderr.until("server 1 is ending, so it cannot reload; nothing was changed");
        }
        assert_eq!(mailbox.inbox.recv_timeout(BOUND).unwrap().msg, "hello there");
        assert_eq!(server.finish().code, Some(0));
    }
}

#[test]
fn a_sighup_during_the_first_read_causes_a_reload() {
    // The children of `--all` read the file later, so they already start with the new one.
    for (mode, changes) in [("--pid=1", "added 3"), ("--all", "nothing has changed")] {
        let site = Site::of(&[1, 2]);
        let old = site.read("config.json");
        let mut command = site.node_command(&[mode, "--stay"]);
        let (node, mut fifo) = start_with_hanging_read(&site, &mut command);
        site.list(&[1, 2, 3]);
        node.signal(Signal::HUP);
        fifo.write_all(old.as_bytes()).unwrap();
        drop(fifo);
        node.stdout.until(&format!("server 1 has read its configuration again: {changes}"));
    }
}
