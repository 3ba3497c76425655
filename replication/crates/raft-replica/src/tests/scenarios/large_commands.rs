//! Commands of the maximum size, which must fit into the transport's send window beside other
//! packets.

use super::*;
use crate::engine::MAX_COMMAND;
use crate::machine::encode_command;

/// The id of the largest commands. The small writes have the id 0.
const LARGEST_ID: u64 = 1;

/// Returns a command of exactly the maximum size.
fn largest_command() -> Command {
    let size = |command: &Command| {
        let batch = encode_command::<Recorder>(&command.encode()).unwrap();
        batch.content_size()
    };
    let mut command = Command::sized(LARGEST_ID, MAX_COMMAND);
    let excess = size(&command) - MAX_COMMAND;
    command.padding.truncate(MAX_COMMAND - excess);
    command
}

/// Returns a cluster with a round trip of 40 ms, in which server 2 is the only link between the
/// `distant` servers and the others. Server 1 leads.
fn with_relay(servers: u32, distant: &[Pid]) -> Scenario {
    let mut cluster = Scenario::new(servers);
    let mut near = cluster.pids();
    near.retain(|pid| *pid != TWO && !distant.contains(pid));
    cluster.separate(&near, distant);
    cluster.run(seconds(3));
    cluster.elect(ONE);
    cluster.network.delay = millis(20);
    cluster
}

/// Proposes the largest command at each of the `proposers`. Checks that every server applies these
/// commands, although small writes continue at servers 1 and 2.
#[track_caller]
fn assert_all_apply_largest(cluster: &mut Scenario, proposers: &[Pid]) {
    let term = cluster.term(ONE);
    cluster.load(&[ONE, TWO], millis(300));
    let command = largest_command();
    for &proposer in proposers {
        cluster.submit(proposer, command.clone());
    }
    let deadline = cluster.now() + seconds(5);
    for server in cluster.pids() {
        while applied_largest(cluster, server) < proposers.len() {
            assert!(cluster.now() < deadline, "server {server} lacks a command: {cluster:#?}");
            cluster.load(&[ONE, TWO], millis(100));
        }
    }
    assert_eq!(cluster.network.window_full, 0, "a healthy cluster drops packets");
    assert_eq!(cluster.term(ONE), term);
}

/// Returns how many of the largest commands a server has applied.
fn applied_largest(cluster: &Scenario, server: Pid) -> usize {
    let count = |recorder: &Recorder| recorder.ids.iter().filter(|id| **id == LARGEST_ID).count();
    cluster.read_local(server, count).unwrap()
}

/// The round trip is longer than the time between two probes, so the lanes never become empty.
#[test]
fn the_largest_command_commits_beside_small_writes_on_a_long_line() {
    for proposer in [ONE, TWO] {
        let mut cluster = Scenario::new(3);
        cluster.network.delay = millis(100);
        assert_all_apply_largest(&mut cluster, &[proposer]);
    }
}

#[test]
fn the_largest_command_passes_a_relay_beside_small_writes() {
    for proposer in [ONE, THREE] {
        let mut cluster = with_relay(3, &[THREE]);
        assert_all_apply_largest(&mut cluster, &[proposer]);
    }
}

#[test]
fn the_largest_command_reaches_several_followers_behind_one_relay() {
    for distant in [&[FOUR, FIVE][..], &[THREE, FOUR, FIVE]] {
        let mut cluster = with_relay(5, distant);
        assert_all_apply_largest(&mut cluster, &[ONE]);
    }
}

#[test]
fn a_relay_forwards_the_largest_commands_of_several_proposers_at_once() {
    let mut cluster = with_relay(5, &[THREE, FOUR, FIVE]);
    assert_all_apply_largest(&mut cluster, &[TWO, THREE, FOUR, FIVE]);
}
