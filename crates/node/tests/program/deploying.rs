//! Runs `node` as the files in `docs/deploy/` do, but without their supervisors, and at addresses
//! of the test's own.

use harness::{Process, Signal, Site, configuration, free_address};
use raft_cluster::Config;

use crate::support::NODE;

const DOCKERFILE: &str = include_str!("../../../../docs/deploy/Dockerfile");
const COMPOSE: &str = include_str!("../../../../docs/deploy/compose.yaml");
const KUBERNETES: &str = include_str!("../../../../docs/deploy/kubernetes.yaml");
const UNIT: &str = include_str!("../../../../docs/deploy/orders.service");

/// Returns the rest of each line that begins with `key`.
fn values<'a>(file: &'a str, key: &str) -> Vec<&'a str> {
    file.lines().filter_map(|line| line.trim().strip_prefix(key)).collect()
}

/// Parses a list of arguments in JSON.
fn words(list: &str) -> Vec<String> {
    serde_json::from_str(list).unwrap()
}

/// Starts a shell command that calls `node`, and waits until the server listens.
fn start(site: &Site, line: &str, host_name: &str) -> Process {
    let line = line.replacen("node ", "\"$NODE\" ", 1).replace("/etc/orders/", "");
    let mut shell = site.command("sh");
    shell.args(["-c", &line]).env("NODE", NODE).env("HOSTNAME", host_name);
    let server = Process::spawn(&mut shell);
    server.stdout.until("listens on");
    server
}

/// Waits until each server has the greetings of all others, and then stops them with SIGTERM.
fn assert_cluster_works(mut servers: Vec<Process>) {
    for server in &servers {
        for _ in 1..servers.len() {
            server.stdout.until("hello there");
        }
    }
    for server in &mut servers {
        server.signal(Signal::TERM);
        let finished = server.finish();
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }
}

#[test]
fn the_containers_of_compose_form_a_cluster() {
    let site = Site::of(&[1, 2, 3]);
    let entry_point = words(values(DOCKERFILE, "ENTRYPOINT ")[0]).join(" ");
    let commands = values(COMPOSE, "command: ");
    assert_eq!(commands.len(), 3);
    let mut servers = Vec::new();
    for command in commands {
        let arguments = words(command).join(" ");
        servers.push(start(&site, &format!("exec {entry_point} {arguments}"), "container"));
    }
    assert_cluster_works(servers);
}

#[test]
fn the_pods_of_the_stateful_set_form_a_cluster() {
    let site = Site::empty();
    let urls = [0, 1, 2].map(|pid| (pid, free_address().to_string()));
    site.configure(&configuration(&urls));
    let [_, _, line] = &words(values(KUBERNETES, "command: ")[0])[..] else { panic!("no shell") };
    let mut servers = Vec::new();
    for (pid, url) in &urls {
        let line = line.replace("*:4001", url);
        servers.push(start(&site, &line, &format!("orders-{pid}")));
    }
    assert_cluster_works(servers);
}

#[test]
fn the_config_map_lists_the_service_of_each_pod() {
    let (_, rest) = KUBERNETES.split_once("config.json: |\n").unwrap();
    let (json, _) = rest.split_once("---").unwrap();
    let site = Site::empty();
    let config = Config::load(site.write("config.json", json)).unwrap();
    assert_eq!(values(KUBERNETES, "replicas: "), [config.pids().len().to_string()]);
    for &pid in config.pids() {
        assert!(config.url(pid).unwrap().ends_with(&format!("orders-{pid}:4001")));
        let service = format!(
            "kind: Service\nmetadata: {{name: orders-{pid}}}\nspec:\n  \
             selector: {{statefulset.kubernetes.io/pod-name: orders-{pid}}}\n  \
             ports: [{{port: 4001}}]\n  publishNotReadyAddresses: true"
        );
        assert!(KUBERNETES.contains(&service), "{service}");
    }
}

#[test]
fn the_unit_of_systemd_starts_reloads_and_stops_a_server() {
    let site = Site::of(&[1, 2]);
    let line = values(UNIT, "ExecStart=/usr/local/bin/")[0];
    let server = start(&site, &format!("exec {line}"), "machine");
    let other = start(&site, &format!("exec {}", line.replace("--pid 1", "--pid 2")), "machine");
    server.stdout.until("hello there");
    other.stdout.until("hello there");

    site.list(&[1, 2, 3]);
    // The shell has a `kill` of its own, and not every system has the program.
    let reload = values(UNIT, "ExecReload=/bin/")[0];
    let mut shell = site.command("sh");
    shell.args(["-c", reload]).env("MAINPID", server.id().to_string());
    assert!(shell.status().unwrap().success());
    server.stdout.until("added 3");

    for mut server in [server, other] {
        server.signal(Signal::TERM);
        let finished = server.finish();
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }
}
