//! `--demo`.

use std::fs;
use std::net::TcpStream;

use harness::{BOUND, Finished, Process, Signal, Site};
use raft_cluster::{Config, Pid};

use crate::support::RunNode;

fn start_in(place: &Site) -> Process {
    Process::spawn(place.node_command(&["--demo"]).env("TMPDIR", place.directory()))
}

#[test]
fn two_demos_at_once_deliver_all_messages_despite_cuts() {
    let place = Site::empty();
    for mut node in [start_in(&place), start_in(&place)] {
        // The demo is a long series of waits, each of which it limits by itself.
        let Finished { code, stdout, stderr } = node.finish_within(10 * BOUND);
        assert_eq!(code, Some(0), "{stdout:#?}");
        assert!(stderr.is_empty(), "{stdout:#?}: {stderr:#?}");
        let counts_cuts = |line: &String| line.contains(" 100 TCP connections were cut");
        assert!(stdout.iter().any(counts_cuts), "{stdout:#?}");
        assert!(stdout.last().unwrap().starts_with("All 24024 messages arrived"), "{stdout:#?}");
    }
    assert_eq!(fs::read_dir(place.directory()).unwrap().count(), 0);
}

#[test]
fn an_interrupted_demo_leaves_neither_processes_nor_files() {
    for signal in [Signal::INT, Signal::HUP] {
        let place = Site::empty();
        let mut node = start_in(&place);
        node.stdout.until("has received a greeting");
        let directory = fs::read_dir(place.directory()).unwrap().next().unwrap().unwrap().path();
        let config = Config::load(directory.join("config.json")).unwrap();
        let address = config.listen(Pid::new(1)).unwrap();
        TcpStream::connect(address).unwrap();
        node.signal(signal);
        let Finished { code, stderr, .. } = node.finish();
        assert_eq!(code, Some(1));
        assert!(stderr.last().unwrap().ends_with("it was interrupted"), "{stderr:#?}");
        assert!(TcpStream::connect(address).is_err(), "server 1 still listens");
        assert!(!directory.exists());
    }
}
