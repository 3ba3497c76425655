//! Disks that return other bytes than they were given.

use super::*;
use crate::backup::{BackupError, Source, verify};
use crate::id::Term;

#[derive(Clone, Copy, Debug)]
enum Corruption {
    FlippedBit,
    Truncated,
    Zeroed,
}

/// Corrupts the files whose names contain a text, in the middle of their data.
fn corrupt(cluster: &Scenario, server: Pid, text: &str, corruption: Corruption) {
    for name in cluster.files(server, text) {
        cluster.disk(server).corrupt(&name, |content| {
            let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return };
            match corruption {
                Corruption::FlippedBit => content[last / 2] ^= 1,
                Corruption::Truncated => content.truncate(last / 2),
                Corruption::Zeroed => content[last / 2..].fill(0),
            }
        });
    }
}

/// Returns servers with the commands `1..100`, in a snapshot and a log.
fn filled(mut cluster: Scenario) -> Scenario {
    for id in 1..100 {
        cluster.write(ONE, [id]);
    }
    cluster.run(seconds(2));
    cluster
}

#[test]
fn a_corrupt_server_rejoins_and_keeps_its_old_files_until_its_promotion() {
    for text in [".log", ".snapshot", "identity"] {
        for kind in [Corruption::FlippedBit, Corruption::Truncated] {
            let mut cluster = filled(Scenario::with_small_log(3));
            let former = cluster.id(THREE).to_string();
            corrupt(&cluster, THREE, text, kind);
            let files = cluster.files(THREE, &former);
            cluster.restart(&[THREE]);
            // The server is a learner for longer than a deletion would take.
            cluster.network.delay = millis(100);
            cluster.wait_for_promotion(THREE);
            assert!(reports_corruption(&cluster, THREE), "{text} {kind:?}");
            assert_eq!(cluster.files(THREE, &former), files);
            cluster.run(seconds(1));
            assert!(cluster.files(THREE, &former).is_empty());
            cluster.cut_power(ONE);
            cluster.cut_power(THREE);
            cluster.start(THREE);
            cluster.assert_reads(THREE, 1..100);
        }
    }
}

/// Servers 2 and 3 are a majority, but only server 1 still stores all answered commands.
#[test]
fn a_server_that_lost_entries_does_not_vote_them_away() {
    for lost in [None, Some(".notes"), Some("identity")] {
        let mut cluster = Scenario::new(3);
        cluster.kill(THREE);
        cluster.write(ONE, 1..40);
        cluster.run(seconds(1));
        cluster.kill_all(&[ONE, TWO]);
        corrupt(&cluster, TWO, ".log", Corruption::Zeroed);
        if let Some(text) = lost {
            cluster.disk(TWO).corrupt(&cluster.files(TWO, text)[0], Vec::clear);
        }
        cluster.restart(&[TWO, THREE]);
        cluster.assert_unavailable(TWO, 40);
        cluster.start(ONE);
        cluster.write(TWO, [41]);
        cluster.assert_reads(THREE, 1..42);
    }
}

/// Returns a command that [`find_marked`] finds in a log.
fn marked(id: u64) -> Command {
    Command::sized(id, 1_000)
}

/// Returns the segment that contains a [`marked`] command, and an offset near the end of that
/// command.
fn find_marked(cluster: &Scenario, server: Pid) -> (String, usize) {
    for name in cluster.files(server, ".log") {
        let content = cluster.disk(server).content(&name).unwrap();
        if let Some(offset) = content.windows(100).rposition(|bytes| bytes == [b' '; 100]) {
            return (name, offset);
        }
    }
    panic!("server {server} lacks the command");
}

fn reports_corruption(cluster: &Scenario, server: Pid) -> bool {
    cluster.raised(server, Kind::Corruption).iter().any(|it| it.message.contains("rejoins"))
}

/// Two servers crash right after a response, before their notes record the command. The intact one
/// starts last.
#[test]
fn corruption_in_the_last_batch_loses_no_answered_command() {
    let flip: fn(&mut Vec<u8>, usize) = |content, offset| content[offset] ^= 1;
    for (victim, intact) in [(ONE, TWO), (TWO, ONE)] {
        for corrupt in [flip, Vec::truncate] {
            let mut cluster = Scenario::new(3);
            cluster.write(ONE, 0..3);
            cluster.kill(THREE);
            cluster.write(ONE, [marked(3)]);
            cluster.kill_all(&[ONE, TWO]);
            let (name, offset) = find_marked(&cluster, victim);
            cluster.disk(victim).corrupt(&name, |content| corrupt(content, offset));

            cluster.restart(&[victim, THREE]);
            cluster.run(seconds(3));
            cluster.start(intact);
            cluster.assert_reads(intact, 0..4);
            assert!(reports_corruption(&cluster, victim));
        }
    }
}

/// No server is down, but the slower follower still lacks the last command.
#[test]
fn a_cut_log_of_the_leader_loses_no_answered_command_after_a_crash_of_all() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).disk_delay = millis(5);
    for id in 0..20 {
        cluster.write(ONE, [id]);
    }
    cluster.write(ONE, [marked(20)]);
    assert!(cluster.raft(THREE).unwrap().durable() < cluster.committed(ONE));
    cluster.kill_all(&ALL);
    let (name, offset) = find_marked(&cluster, ONE);
    cluster.disk(ONE).corrupt(&name, |content| content.truncate(offset));

    cluster.restart(&[ONE, THREE]);
    cluster.run(seconds(2));
    cluster.start(TWO);
    cluster.assert_reads(TWO, 0..21);
    assert!(reports_corruption(&cluster, ONE));
}

#[test]
fn a_server_with_an_unreadable_sector_gives_a_backup_and_rejoins() {
    let mut cluster = filled(Scenario::with_small_log(3));
    cluster.write(THREE, [marked(100)]);
    cluster.until(|it| it.raft(THREE).unwrap().durable() >= it.committed(ONE));
    cluster.kill(THREE);
    let (name, offset) = find_marked(&cluster, THREE);
    cluster.disk(THREE).make_unreadable(&name, offset);

    let backup = cluster.backup(THREE).unwrap();
    let corruption = verify(&backup[..]).unwrap().corruption.unwrap();
    assert!(corruption.contains(&name) && corruption.contains("the disk reports"), "{corruption}");

    cluster.start(THREE);
    cluster.assert_reads(THREE, 1..101);
    assert!(reports_corruption(&cluster, THREE));
    cluster.until(|it| it.disk(THREE).content(&name).is_none());

    cluster.rebuild(&file([ONE]), ONE, &backup);
    cluster.start(ONE);
    cluster.assert_reads(ONE, 1..100);
}

#[test]
fn the_directory_of_a_removed_or_replaced_member_is_stale() {
    let check = |cluster: &Scenario, pid| {
        let source = Source::stopped(cluster.disk(pid).start_process()).unwrap();
        source.require_data().unwrap().require_member()
    };
    let mut cluster = filled(Scenario::with_small_log(3));
    cluster.change(ONE, &[ONE, TWO]);
    cluster.until(|it| it.exit(THREE) == Some(&REMOVED));
    assert!(matches!(check(&cluster, THREE), Err(BackupError::Stale(_))));
    // The server may end before it marks its directory.
    cluster.disk(THREE).remove(&cluster.files(THREE, ".retired")[0]);
    let info = verify(&cluster.backup(THREE).unwrap()[..]).unwrap();
    let is_listed = info.members.iter().any(|member| member.pid == THREE);
    assert_eq!(check(&cluster, THREE).is_ok(), is_listed);

    cluster.kill_all(&[ONE, TWO]);
    corrupt(&cluster, TWO, "identity", Corruption::FlippedBit);
    check(&cluster, TWO).unwrap();
    cluster.start(TWO);
    cluster.kill(TWO);
    assert!(matches!(check(&cluster, TWO), Err(BackupError::Stale(_))));
}

#[test]
fn a_server_that_lost_its_term_does_not_help_a_deposed_leader() {
    let mut cluster = Scenario::new(3);
    let notes = cluster.files(TWO, ".notes").remove(0);
    let old_notes = cluster.disk(TWO).content(&notes).unwrap();
    // Server 1 does not learn that its transfer succeeded.
    cluster.separate(&[ONE], &[THREE]);
    cluster.run(seconds(3));
    cluster.transfer_leadership(ONE, THREE);
    cluster.until(|it| it.raft(THREE).unwrap().term() == Term(2));
    cluster.isolate(ONE);
    cluster.write(THREE, [1]);
    cluster.kill_all(&[TWO, THREE]);
    cluster.disk(TWO).put(&notes, &old_notes);
    for name in &cluster.files(TWO, ".log") {
        cluster.disk(TWO).remove(name);
    }
    cluster.repair();
    cluster.start(TWO);
    assert_eq!(cluster.leader(), Some(ONE));
    cluster.assert_unavailable(ONE, 2);
    cluster.start(THREE);
    cluster.write(ONE, [3]);
    cluster.assert_reads(TWO, 1..4);
}

#[test]
fn corrupt_servers_never_bootstrap_an_empty_cluster() {
    let mut cluster = filled(Scenario::with_small_log(3));
    for pid in cluster.pids() {
        corrupt(&cluster, pid, ".snapshot", Corruption::FlippedBit);
    }
    for _ in 0..2 {
        cluster.restart(&[ONE, TWO, THREE]);
        cluster.assert_unavailable(ONE, 100);
        assert_eq!(cluster.problem_kind(ONE), Some(Kind::NoCluster));
        assert_eq!(cluster.files(ONE, ".snapshot").len(), 1);
    }
}

#[test]
fn a_failed_restore_and_read_errors_are_not_corruption() {
    let faulty = Recorder { fails_to_restore: true, ..Recorder::default() };
    let mut cluster = filled(Scenario::with(2, small_log(), faulty.for_process(3)));
    let member = cluster.id(TWO);
    let before = cluster.disk(TWO).reads();
    cluster.expects_machine_failures = true;
    cluster.restart(&[TWO]);
    cluster.until(|it| matches!(it.exit(TWO), Some(Exit::MachineFailed(_))));
    let mut failures = 0;
    for read in 0..cluster.disk(TWO).reads() - before {
        cluster.disk(TWO).inject_read_error(cluster.disk(TWO).reads() + read);
        failures += u32::from(cluster.try_start(TWO).is_err());
        cluster.run(millis(1));
        cluster.kill(TWO);
    }
    cluster.start(TWO);
    cluster.assert_reads(TWO, 1..100);
    assert!(failures > 0 && cluster.id(TWO) == member);
}

#[test]
fn a_running_leader_writes_its_corrupt_snapshot_again() {
    for kind in [Corruption::FlippedBit, Corruption::Truncated] {
        let mut cluster = Scenario::with_small_log(3);
        cluster.kill(THREE);
        let mut cluster = filled(cluster);
        let member = cluster.id(ONE);
        corrupt(&cluster, ONE, ".snapshot", kind);
        cluster.start(THREE);
        cluster.assert_reads(THREE, 1..100);
        cluster.restart(&[ONE]);
        assert_eq!(cluster.id(ONE), member);
        assert_eq!(cluster.term(ONE), Term(1));
    }
}
