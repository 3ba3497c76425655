//! `--all`.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use harness::{Finished, Process, Signal, Site, configuration};
use serde_json::Value;

use crate::support::{RunNode, supervised, wait_for_the_end_of, without_time};

const FIVE: [u32; 5] = [1, 2, 3, 4, 5];

/// Removes the errors about greetings that were still on their way when the servers shut down.
fn without_losses(mut stderr: Vec<String>) -> Vec<String> {
    stderr.retain(|line| !line.contains("may have lost messages"));
    stderr
}

#[test]
fn five_servers_receive_the_broadcasts_of_the_others() {
    let stdout = Site::of(&FIVE).succeeds("--all");
    for pid in FIVE {
        let label = format!("[{pid}] ");
        let lines: Vec<_> = stdout.iter().filter_map(|line| line.strip_prefix(&label)).collect();
        let mut senders: Vec<_> =
            lines.iter().filter_map(|line| line.strip_suffix(" to all: hello there")).collect();
        senders.sort_unstable();
        let others = FIVE.iter().filter(|&&other| other != pid);
        assert_eq!(senders, others.map(|other| format!("peer {other}")).collect::<Vec<_>>());
        let last = format!("server {pid} has ended: 4 received, 0 undelivered");
        assert_eq!(lines.last(), Some(&&*last));
    }
}

#[test]
fn each_line_of_json_names_its_server() {
    let site = Site::of(&FIVE);
    let stdout = site.succeeds("--all --json");
    let mut lines_of: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for line in &stdout {
        let object: Value = serde_json::from_str(line).unwrap();
        lines_of.entry(object["pid"].as_u64().unwrap()).or_default().push(without_time(line));
    }
    for pid in FIVE {
        let lines = &lines_of[&pid.into()];
        let url = site.url(pid);
        let place = |line: &str| lines.iter().position(|other| other == line);
        for peer in FIVE.into_iter().filter(|&peer| peer != pid) {
            let up = place(&format!(r#"{{"event":"up","pid":{pid},"peer":{peer}}}"#));
            let message = place(&format!(
                r#"{{"event":"message","pid":{pid},"from":{peer},"to":"broadcast","msg_id":0,"msg":"hello there"}}"#
            ));
            assert!(up.is_some() && up < message, "server {pid}, peer {peer}: {lines:#?}");
        }
        let last = format!(r#"{{"event":"ended","pid":{pid},"received":4,"undelivered":0}}"#);
        assert_eq!(lines[0], format!(r#"{{"event":"listening","pid":{pid},"url":"{url}"}}"#));
        assert_eq!(lines.last(), Some(&last));
    }
}

#[test]
fn every_server_gets_the_arguments() {
    let site = Site::of(&[9, 10]);
    let config = site.config_file();
    let arguments = ["--all", "--message=--all", "--config", config.to_str().unwrap()];
    let Finished { code, stdout, .. } = Site::empty().node(&arguments).finish();
    assert_eq!(code, Some(0), "{stdout:#?}");
    for line in ["[ 9] peer 10 to all: --all", "[10] peer 9 to all: --all"] {
        assert!(stdout.iter().any(|other| other == line), "{line} is not in {stdout:#?}");
    }
}

#[test]
fn the_others_leave_if_a_server_cannot_start() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let site = Site::empty();
    let url = taken.local_addr().unwrap().to_string();
    let urls = [(1, site.url(1)), (2, url.clone()), (3, site.url(3))];
    site.configure(&configuration(&urls));
    let Finished { code, stdout, stderr } = site.node(&["--all", "--linger=0.2"]).finish();
    assert_eq!(code, Some(2), "{stdout:#?} {stderr:#?}");
    // The other servers may warn too, for example if a busy machine lets their drains time out.
    let errors: Vec<_> = stderr.iter().filter(|line| line.starts_with("[2] node: ")).collect();
    assert_eq!(errors.len(), 1, "{stdout:#?} {stderr:#?}");
    assert!(errors[0].contains(&url), "{stderr:#?}");
    assert_eq!(stopped(&stdout), 2, "{stdout:#?}");
}

#[test]
fn an_interrupt_makes_all_servers_leave() {
    let (_site, mut node) = supervised();
    node.signal(Signal::INT);
    let Finished { code, stdout, stderr } = node.finish();
    assert_eq!(code, Some(0), "{stdout:#?}");
    assert_eq!(stopped(&stdout), 3, "{stdout:#?}");
    assert_eq!(stderr, ["node: leaving; interrupt again to end at once"]);
}

#[test]
fn no_server_outlives_its_parent() {
    let (site, node) = supervised();
    let connections = [1, 2, 3].map(|pid| UnixStream::connect(site.socket(pid)).unwrap());
    node.signal(Signal::KILL);
    for connection in connections {
        wait_for_the_end_of(connection);
    }
}

#[test]
fn the_servers_leave_when_nobody_reads_the_output() {
    let site = Site::of(&FIVE);
    let (reader, writer) = UnixStream::pair().unwrap();
    reader.shutdown(Shutdown::Both).unwrap();
    let mut node =
        Process::spawn(site.node_command(&["--all", "--stay"]).stdout(OwnedFd::from(writer)));
    let Finished { code, stderr, .. } = node.finish();
    let stderr = without_losses(stderr);
    assert!(matches!(code, Some(0 | 1)) && stderr.is_empty(), "{code:?} {stderr:#?}");
}

#[cfg(target_os = "linux")]
#[test]
fn the_others_leave_if_a_server_is_killed() {
    let site = Site::of(&[1, 2, 3]);
    let mut all = crate::support::Terminal::node(&site, &["--all", "--linger=0.2"]);
    all.node.stderr.until("a line typed");
    all.node.stdout.until("[2] server 2 listens");
    kill_server(&all.node, 2);
    let Finished { code, stdout, stderr } = all.node.finish();
    assert_eq!(code, Some(1), "{stdout:#?}");
    assert_eq!(without_losses(stderr), ["node: server 2 has died with signal: 9 (SIGKILL)"]);
    assert_eq!(stopped(&stdout), 2, "{stdout:#?}");
}

#[cfg(target_os = "linux")]
#[test]
fn with_stay_the_others_go_on_if_a_server_is_killed() {
    let site = Site::of(&[1, 2, 3]);
    let mut node = site.node(&["--all", "--stay", "--linger=0.2"]);
    node.stdout.until_all(&["[1] peer 2 to all", "[3] peer 2 to all"]);
    kill_server(&node, 2);
    node.stdout.until_all(&[1, 3].map(|pid| format!("[{pid}] peer 2 at {} is down", site.url(2))));
    node.signal(Signal::TERM);
    let Finished { code, stdout, .. } = node.finish();
    assert_eq!(code, Some(1), "{stdout:#?}");
    assert_eq!(stopped(&stdout), 2, "{stdout:#?}");
}

/// Kills the child of `--all` that is this server.
#[cfg(target_os = "linux")]
fn kill_server(node: &Process, pid: u32) {
    use std::fs::read_to_string;

    use rustix::process::{Pid, kill_process};

    let id = node.id();
    let children = read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    let is_server = |child: &&str| {
        let command = read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
        command.ends_with(&format!("--pid\0{pid}\0"))
    };
    let child = children.split_whitespace().find(is_server).expect("a child for each server");
    kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Counts the servers that shut down cleanly.
fn stopped(stdout: &[String]) -> usize {
    stdout.iter().filter(|line| line.contains("has ended: ")).count()
}
