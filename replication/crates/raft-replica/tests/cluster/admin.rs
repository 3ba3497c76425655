//! The admin socket, and the faults that only a real transport shows.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};

use harness::BOUND;
use raft_replica::admin::{AdminError, Client};
use raft_replica::{ConditionKind, Config, Event, Pid, Replica};

use crate::support::{Cluster, Sum, wait_for_condition, wait_for_event, wait_for_status};

const BACKUP: &[u8] = b"{\"operation\": \"Backup\", \"timeout\": [60, 0]}\n";

fn connect(cluster: &Cluster, request: &[u8]) -> UnixStream {
    let mut stream = UnixStream::connect(cluster.data(1).join("admin.sock")).unwrap();
    stream.set_read_timeout(Some(BOUND)).unwrap();
    stream.write_all(request).unwrap();
    stream
}

fn first_line(stream: &UnixStream) -> String {
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can shorten the path of a socket")]
fn a_directory_with_a_long_path_has_a_private_socket_while_its_server_runs() {
    let cluster = Cluster::new(1);
    let directory = cluster.data(1).join("long".repeat(50));
    let server = Replica::start(&cluster.config, Pid::new(1), &directory, Sum::default()).unwrap();
    Client::new(&directory).timeout(BOUND).status().unwrap();
    let socket = directory.join("admin.sock");
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    drop(server);
    assert!(!socket.exists());
}

#[test]
fn a_server_replaces_the_socket_of_a_killed_process() {
    let cluster = Cluster::new(1);
    fs::create_dir(cluster.data(1)).unwrap();
    drop(UnixListener::bind(cluster.data(1).join("admin.sock")).unwrap());
    let client = Client::new(cluster.data(1)).timeout(BOUND);
    assert!(matches!(client.status(), Err(AdminError::NotRunning(_))));
    let _server = cluster.start(1).unwrap();
    client.status().unwrap();
}

#[test]
fn a_server_that_cannot_open_its_socket_works_and_says_so() {
    let cluster = Cluster::new(1);
    fs::create_dir_all(cluster.data(1).join("admin.sock")).unwrap();
    let server = cluster.start(1).unwrap();
    wait_for_event(
        &server.subscribe(),
        |event| matches!(event, Event::ConditionRaised(it) if it.kind == ConditionKind::AdminSocketFailed),
    );
    assert_eq!(server.propose(&vec![1]).unwrap(), 1);
}

#[test]
fn stuck_and_hostile_clients_disturb_neither_health_checks_nor_commands_nor_the_shutdown() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    server.propose(&vec![1; 1 << 20]).unwrap();
    assert!(first_line(&connect(&cluster, b"\xff\n")).contains("cannot read the request"));
    io::copy(&mut io::repeat(b' '), &mut connect(&cluster, b"")).unwrap_err();
    let backups = (0..40).map(|_| connect(&cluster, BACKUP));
    let unread: Vec<_> = backups.filter(|stream| first_line(stream).contains("Data")).collect();
    assert_eq!(unread.len(), 16);
    let silent: Vec<_> = (0..50).map(|_| connect(&cluster, b"")).collect();
    assert_eq!(io::read_to_string(&silent[0]).unwrap(), "", "a later client replaces it");

    Client::new(cluster.data(1)).timeout(BOUND).cluster_status().unwrap();
    assert_eq!(server.propose(&vec![1]).unwrap(), 2);
    assert_eq!(server.shutdown().failure, None);
    assert_eq!(cluster.start(1).unwrap().read(|sum| sum.0), Ok(2));
}

#[test]
fn the_status_tells_a_cloned_server_from_a_stopped_one() {
    let cluster = Cluster::new(2);
    let elsewhere = Cluster::new(2);
    let [one, two] = [1, 2].map(Pid::new);
    let mut servers = cluster.start_all();
    servers[0].propose(&vec![1]).unwrap();
    let config = Config::builder().server(one, cluster.config.url(one).unwrap());
    let config = config.server(two, elsewhere.config.url(two).unwrap()).build().unwrap();
    servers.push(elsewhere.start_with(&config, 2).unwrap());
    wait_for_condition(&servers[0], ConditionKind::DuplicatePid, &[two]);
    servers.truncate(1);
    wait_for_status(&servers[0], |status| {
        status.has(ConditionKind::Unreachable) && !status.has(ConditionKind::DuplicatePid)
    });
}
