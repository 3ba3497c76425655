//! After a restore.

use raft_replica::backup::{self, RestoreOptions};
use raft_replica::{ConditionKind, ProposeError, ReadError, Replica, RequestId};

use super::*;
use crate::support::{Cluster, wait_for_condition};

fn back_up(server: &Replica<Sum>) -> Vec<u8> {
    let mut file = Vec::new();
    server.backup(&mut file).unwrap();
    file
}

/// Restores a backup into the directory of server 1 of a new cluster.
fn restore(file: &[u8], servers: u32, options: RestoreOptions) -> Cluster {
    let cluster = Cluster::new(servers);
    options.prepare(file, &cluster.data(1), &cluster.config, ALL[0]).unwrap().commit().unwrap();
    cluster
}

/// "It loses the commands that were answered after the backup, together with their request ids."
#[test]
fn a_restore_loses_later_commands_and_their_ids() {
    let old = Cluster::new(1);
    let server = old.start(1).unwrap();
    let [kept, lost] = [RequestId::new(), RequestId::new()];
    server.propose_once(kept, &vec![1]).unwrap();
    let file = back_up(&server);
    server.propose_once(lost, &vec![10]).unwrap();

    let new = restore(&file, 1, RestoreOptions::new());
    let server = new.start(1).unwrap();
    assert_eq!(server.propose(&vec![100]).unwrap(), 101);
    assert_eq!(server.propose_once(kept, &vec![1]).unwrap(), 1);
    assert_eq!(server.propose_once(lost, &vec![10]).unwrap(), 111);
}

/// "With `--before`, it also loses the commands that it has announced to drop, and never applies
/// their request ids."
#[test]
fn a_rewind_never_applies_the_ids_that_it_has_dropped() {
    let old = Cluster::new(1);
    let server = old.start(1).unwrap();
    let dropped = RequestId::new();
    server.propose(&vec![1]).unwrap();
    server.propose_once(dropped, &vec![10]).unwrap();
    let file = back_up(&server);
    let last = backup::commands(&file[..]).unwrap().last().unwrap().unwrap();

    let new = restore(&file, 1, RestoreOptions::new().before(last.index));
    let server = new.start(1).unwrap();
    assert!(matches!(server.propose_once(dropped, &vec![10]), Err(ProposeError::Expired)));
    assert_eq!(server.read(|sum| sum.0).unwrap(), 1);
}

/// "It answers neither commands nor linearizable reads until a majority of the listed voters has
/// joined."
#[test]
fn a_restored_server_answers_only_with_a_majority() {
    let old = Cluster::new(1);
    let server = old.start(1).unwrap();
    server.propose(&vec![1]).unwrap();
    let new = restore(&back_up(&server), 3, RestoreOptions::new());

    let one = new.start(1).unwrap();
    let command = one.submit(&vec![10]).unwrap();
    let read = one.barrier();
    wait_for_condition(&one, ConditionKind::MissingVoters, &ALL[1..]);
    let Err(ProposeError::TimedOut(command)) = command.wait(Duration::ZERO) else {
        panic!("answered")
    };
    assert_eq!(read.wait(Duration::ZERO), Err(ReadError::TimedOut));

    let _two = new.start(2).unwrap();
    assert_eq!(command.wait(harness::BOUND).unwrap(), 11);
    read.wait(harness::BOUND).unwrap();
}
