//! Backups, restores and snapshots on demand.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{fs, thread};

use raft_replica::{BackupError, ConditionKind, Config, Pid, ReadError, SnapshotError, backup};

use crate::directories::contents;
use crate::support::{Cluster, wait_for_condition, wait_for_status, wait_until_ready};

#[test]
fn a_cluster_continues_from_its_last_directory() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    assert_eq!(servers[2].propose(&vec![7]).unwrap(), 7);
    wait_until_ready(&servers[2]);
    drop(servers);
    let before = contents(cluster.data(3));
    let mut file = Vec::new();
    let info = backup::from_directory(&cluster.data(3), &mut file).unwrap();
    assert_eq!(backup::inspect_directory(&cluster.data(3)).unwrap(), info);
    assert_eq!(info.pid, Some(Pid::new(3)));
    assert_eq!(info.members.len(), 3);
    assert_eq!(info.size, file.len() as u64);
    assert!(contents(cluster.data(3)) == before);

    for pid in [1, 2] {
        fs::remove_dir_all(cluster.data(pid)).unwrap();
    }
    fs::create_dir_all(cluster.data(2).join("lost+found")).unwrap();
    backup::restore(&file[..], &cluster.data(2), &cluster.config, Pid::new(2)).unwrap();
    // The restored server waits only briefly for silent servers, so the survivor starts first.
    let [three, two, one] = [3, 2, 1].map(|pid| cluster.start(pid).unwrap());
    wait_for_status(&three, |status| {
        status.problem().is_some_and(|it| it.kind == ConditionKind::ForeignCluster)
    });
    wait_for_status(&two, |status| {
        status.to_string().contains("another cluster has data on server 3;")
    });
    let read = two.barrier();
    assert_eq!(read.wait(Duration::from_millis(100)), Err(ReadError::TimedOut));
    three.shutdown();
    assert_eq!(one.propose(&vec![1]).unwrap(), 8);
}

#[test]
fn the_status_reports_a_survivor_whose_pid_has_moved_as_a_clone() {
    let old = Cluster::new(2);
    assert_eq!(old.start_all()[0].propose(&vec![7]).unwrap(), 7);
    let mut file = Vec::new();
    backup::from_directory(&old.data(1), &mut file).unwrap();

    let stays = Pid::new(1);
    let moves = Pid::new(2);
    let mut new = Cluster::new(2);
    new.config = Config::builder()
        .server(stays, old.config.url(stays).unwrap())
        .server(moves, new.config.url(moves).unwrap())
        .build()
        .unwrap();
    backup::restore(&file[..], &new.data(1), &new.config, stays).unwrap();
    let servers = new.start_all();
    assert_eq!(servers[1].propose(&vec![1]).unwrap(), 8);

    let survivor = old.start(2).unwrap();
    wait_for_condition(&servers[0], ConditionKind::DuplicatePid, &[moves]);
    drop(survivor);
    assert_eq!(servers[1].propose(&vec![1]).unwrap(), 9);
    wait_for_status(&servers[0], |status| !status.has(ConditionKind::DuplicatePid));
}

#[test]
fn a_blocked_backup_delays_neither_commands_nor_snapshots_nor_a_restart() {
    let old = Cluster::new(1);
    let new = Cluster::new(1);
    let server = old.start(1).unwrap();
    server.propose(&vec![1]).unwrap();
    let snapshot = server.snapshot().unwrap();
    server.propose(&vec![2; 2 << 20]).unwrap();
    thread::scope(|scope| {
        let (writer, mut reader) = UnixStream::pair().unwrap();
        let mut first = [0];
        scope.spawn(|| server.backup(writer).unwrap());
        reader.read_exact(&mut first).unwrap();
        server.propose(&vec![4]).unwrap();
        assert!(server.snapshot().unwrap() > snapshot);
        assert_eq!(server.shutdown().failure, None);
        assert_eq!(old.start(1).unwrap().read(|sum| sum.0), Ok(7));
        let info = backup::restore(first.chain(reader), &new.data(1), &new.config, Pid::new(1));
        assert_eq!(info.unwrap().snapshot, snapshot);
    });
    assert_eq!(new.start(1).unwrap().propose(&vec![8]).unwrap(), 11);
    assert_eq!(server.snapshot(), Err(SnapshotError::Stopped));
    assert!(matches!(server.backup(io::sink()), Err(BackupError::Stopped)));
}

#[test]
fn a_failed_backup_or_restore_says_why_and_changes_nothing() {
    let cluster = Cluster::new(1);
    let mut file = Vec::new();
    let server = cluster.start(1).unwrap();
    assert!(matches!(server.backup(&mut [0; 50][..]), Err(BackupError::Write(_))));
    server.backup(&mut file).unwrap();
    let used = cluster.data(1);
    let missing = cluster.data(2).join("nested");
    let error = |file: &[u8], path, pid| {
        backup::restore(file, path, &cluster.config, Pid::new(pid)).unwrap_err()
    };
    assert!(matches!(error(&file, &used, 1), BackupError::InUse(_)));
    drop(server);
    let before = contents(&used);
    assert!(matches!(error(&file, &used, 1), BackupError::NotEmpty(_)));
    assert!(matches!(error(&file, &missing, 2), BackupError::NotAVoter(_)));
    assert!(matches!(error(&file[..file.len() - 1], &missing, 1), BackupError::Corrupt(_)));
    assert!(backup::inspect_directory(&missing).is_err());
    assert!(contents(&used) == before && !cluster.data(2).exists());
}

#[test]
fn a_server_without_a_cluster_takes_no_snapshot() {
    assert_eq!(Cluster::new(2).start(1).unwrap().snapshot(), Err(SnapshotError::NoState));
}
