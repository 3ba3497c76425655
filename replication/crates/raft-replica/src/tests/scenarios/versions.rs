//! Rolling upgrades and rollbacks.

use serde::{Deserialize, Serialize};

use super::*;
use crate::backup::{self, RestoreOptions};
use crate::machine::{Entry, StateMachine, TooOld};
use crate::replica::ProposeError;
use crate::testing::Ticket;

const TOO_OLD: Exit = Exit::Stopped(Stop::TooOld(TooOld { cluster: 2, program: 1 }));

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    jobs: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add { job: u64 },
}

impl StateMachine for Old {
    type Command = OldCommand;
    /// The version of the cluster.
    type Response = u32;
    const VERSION: u32 = 1;

    fn apply(&mut self, OldCommand::Add { job }: OldCommand, entry: &Entry) -> u32 {
        self.jobs.push(job);
        entry.version
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New {
    #[serde(default)]
    cancelled: u64,
    /// The old version cannot restore a cancelled job.
    jobs: Vec<Option<u64>>,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Cancel,
    /// This variant and the field `note` lack their `required_version`.
    Undeclared,
    Add {
        job: u64,
        note: Option<u8>,
    },
}

impl StateMachine for New {
    type Command = NewCommand;
    type Response = u32;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: NewCommand, entry: &Entry) -> u32 {
        match command {
            NewCommand::Add { job, .. } => self.jobs.push(Some(job)),
            NewCommand::Cancel => (self.jobs[0], self.cancelled) = (None, self.cancelled + 1),
            NewCommand::Undeclared => {}
        }
        entry.version
    }

    fn required_version(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Cancel) { 2 } else { 0 }
    }
}

/// Returns a cluster with job 0, which these servers bootstrapped with the old program.
fn cluster(old: &[Pid]) -> Cluster<New> {
    let mut cluster = Cluster::with_settings(3, 1, small_log(), New::default);
    for &pid in old {
        cluster.deploy(pid, Old::default);
    }
    assert!(run(&mut cluster, add(0)).is_ok());
    cluster.run(seconds(1));
    cluster
}

fn add(job: u64) -> NewCommand {
    NewCommand::Add { job, note: None }
}

/// Returns the version of the cluster, or the servers that are not upgraded.
fn outcome(cluster: &mut Cluster<New>, ticket: Ticket) -> Result<u32, Vec<Pid>> {
    cluster.wait(ticket).ok_or_else(|| match cluster.error(ticket) {
        Some(ProposeError::NotUpgraded(pids)) => pids,
        other => panic!("{other:?}: {cluster:#?}"),
    })
}

fn run(cluster: &mut Cluster<New>, command: NewCommand) -> Result<u32, Vec<Pid>> {
    let ticket = cluster.propose(ONE, command);
    outcome(cluster, ticket)
}

fn deploy<V: StateMachine + Default>(cluster: &mut Cluster<New>, server: Pid) {
    cluster.deploy(server, V::default);
    cluster.run(seconds(3));
}

/// Adds so many jobs that snapshots replace all earlier entries.
fn compact(cluster: &mut Cluster<New>) {
    for job in 1..200 {
        assert!(run(cluster, add(job)).is_ok());
    }
}

#[test]
fn a_new_cluster_has_the_lowest_version_of_its_servers() {
    for (old, version) in [(&[][..], 2), (&[ONE], 1), (&[THREE], 1)] {
        assert_eq!(run(&mut cluster(old), add(1)), Ok(version), "{old:?}");
    }
}

#[test]
fn the_version_rises_with_the_first_new_command_after_the_last_upgrade() {
    let mut cluster = cluster(&[TWO, THREE]);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![TWO, THREE]));
    deploy::<New>(&mut cluster, TWO);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![THREE]));
    deploy::<New>(&mut cluster, THREE);
    assert_eq!(cluster.status(ONE).unwrap().cluster_version, 1);
    let versions = [add(1), NewCommand::Cancel, add(2)].map(|command| run(&mut cluster, command));
    assert_eq!(versions, [Ok(1), Ok(2), Ok(2)]);
    assert_eq!(cluster.status(ONE).unwrap().cluster_version, 2);
    assert_eq!(ALL.map(|pid| cluster.read(pid, |new| new.cancelled)), [Some(1); 3]);
}

#[test]
fn a_late_copy_of_a_request_that_was_not_upgraded_is_not_applied_but_raises_the_version() {
    let mut cluster = cluster(&[THREE]);
    let id = cluster.request_id();
    let first = cluster.propose_once(ONE, id, NewCommand::Cancel);
    assert_eq!(outcome(&mut cluster, first), Err(vec![THREE]));
    compact(&mut cluster);
    deploy::<New>(&mut cluster, THREE);
    assert_eq!(run(&mut cluster, add(0)), Ok(1));
    let late = cluster.propose_once(THREE, id, NewCommand::Cancel);
    assert_eq!(outcome(&mut cluster, late), Err(vec![THREE]));
    assert_eq!(cluster.read(ONE, |new| new.cancelled), Some(0));
    assert_eq!(run(&mut cluster, add(0)), Ok(2));
}

#[test]
fn a_retry_gets_the_response_from_before_an_upgrade() {
    let mut cluster = cluster(&ALL);
    let id = cluster.request_id();
    let first = cluster.propose_once(ONE, id, add(1));
    assert_eq!(outcome(&mut cluster, first), Ok(1));
    for server in ALL {
        deploy::<New>(&mut cluster, server);
    }
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
    let retry = cluster.propose_once(TWO, id, add(1));
    assert_eq!(outcome(&mut cluster, retry), Ok(1));
}

#[test]
fn old_servers_apply_a_command_whose_new_field_is_none_and_a_rollback_replays_it() {
    let mut cluster = cluster(&[TWO, THREE]);
    assert_eq!(run(&mut cluster, NewCommand::Add { job: 1, note: None }), Ok(1));
    deploy::<Old>(&mut cluster, ONE);
    for server in ALL {
        assert_eq!(cluster.read_local_as(server, |old: &Old| old.jobs.clone()), Some(vec![0, 1]));
    }
}

#[test]
fn a_retry_through_an_upgraded_server_gets_the_first_response_but_another_command_does_not() {
    let mut cluster = cluster(&[THREE]);
    let id = cluster.request_id();
    let first = cluster.propose_once_as::<Old>(THREE, None, id, &OldCommand::Add { job: 1 });
    assert_eq!(outcome(&mut cluster, first), Ok(1));
    let retry = cluster.propose_once(ONE, id, NewCommand::Add { job: 1, note: None });
    assert_eq!(outcome(&mut cluster, retry), Ok(1));

    let other = cluster.propose_once(ONE, id, NewCommand::Add { job: 2, note: None });
    cluster.wait(other);
    assert!(matches!(cluster.error(other), Some(ProposeError::Reused)));
    assert_eq!(cluster.read(ONE, |new| new.jobs.len()), Some(2));
}

#[test]
fn an_old_server_that_is_down_blocks_the_rise_until_its_removal() {
    let mut cluster = cluster(&[THREE]);
    cluster.kill(THREE);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![THREE]));
    let call = cluster.reconfigure(ONE, [ONE, TWO]);
    assert_eq!(cluster.wait_for_result(call), Some(Ok(())));
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
}

#[test]
fn a_member_without_a_session_blocks_the_rise() {
    let mut cluster = cluster(&[THREE]);
    deploy::<New>(&mut cluster, THREE);
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
    cluster.install(FOUR, file([ONE, TWO, THREE, FOUR]));
    cluster.start(FOUR);
    let is_added = |it: &Cluster<New>| it.raft(ONE).unwrap().progress().count() == 3;
    assert!(cluster.run_until(seconds(10), is_added));
    cluster.kill(FOUR);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![FOUR]));
    deploy::<New>(&mut cluster, FOUR);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
}

#[test]
fn a_snapshot_of_an_old_leader_delivers_a_refusal() {
    let mut cluster = cluster(&[ONE]);
    let ticket = cluster.propose(THREE, NewCommand::Cancel);
    // The command is on its way to the leader.
    cluster.run(Duration::from_micros(50));
    for pid in [ONE, TWO] {
        cluster.cut(pid, THREE);
    }
    cluster.run(seconds(40));
    compact(&mut cluster);
    // From now on, the command would pass.
    deploy::<New>(&mut cluster, ONE);
    cluster.repair();
    assert_eq!(outcome(&mut cluster, ticket), Err(vec![ONE]));
    assert!(cluster.events(THREE).iter().any(|event| matches!(event, Event::SnapshotReceived(_))));
}

#[test]
fn a_rollback_blocks_the_rise_again() {
    let mut cluster = cluster(&[THREE]);
    deploy::<New>(&mut cluster, THREE);
    deploy::<Old>(&mut cluster, TWO);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![TWO]));
    cluster.run(seconds(1));
    assert_eq!(cluster.read_local_as(TWO, |old: &Old| old.jobs.clone()), Some(vec![0]));
}

/// Two servers store the acknowledged rise of the version. The third one gets it from the leader,
/// in an entry or in a snapshot.
#[test]
fn a_late_rollback_is_refused_and_undoes_nothing() {
    for is_compacted in [false, true] {
        let mut cluster = cluster(&[THREE]);
        deploy::<New>(&mut cluster, THREE);
        cluster.kill(THREE);
        assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
        assert_eq!(run(&mut cluster, add(0)), Ok(2));
        if is_compacted {
            compact(&mut cluster);
        }
        for pid in ALL {
            cluster.deploy(pid, Old::default);
        }
        cluster.run(millis(1));
        assert_eq!(ALL.map(|pid| cluster.exit(pid)), [Some(&TOO_OLD), Some(&TOO_OLD), None]);
        for pid in [ONE, TWO] {
            deploy::<New>(&mut cluster, pid);
        }
        assert_eq!(cluster.exit(THREE), Some(&TOO_OLD));
        deploy::<New>(&mut cluster, THREE);
        assert_eq!(ALL.map(|pid| cluster.read(pid, |new| new.cancelled)), [Some(1); 3]);
    }
}

#[test]
fn an_unknown_command_or_field_stops_a_server_and_is_never_skipped() {
    for (command, unknown) in [
        (NewCommand::Undeclared, "unknown variant `Undeclared`"),
        (NewCommand::Add { job: 1, note: Some(0) }, "unknown field `note`"),
    ] {
        let mut cluster = cluster(&[THREE]);
        cluster.expects_machine_failures = true;
        assert_eq!(run(&mut cluster, command), Ok(1));
        for _ in 0..2 {
            deploy::<Old>(&mut cluster, THREE);
            let Some(Exit::MachineFailed(cause)) = cluster.exit(THREE) else { panic!("it runs") };
            assert!(cause.contains(unknown) && cause.contains("`required_version`"), "{cause}");
        }
        deploy::<New>(&mut cluster, THREE);
        let [three, one] = [THREE, ONE].map(|pid| cluster.read(pid, |new| new.jobs.len()));
        assert_eq!(three, one);
    }
}

#[test]
fn a_restored_cluster_has_the_version_of_its_backup() {
    let mut cluster = cluster(&[ONE]);
    cluster.deploy(ONE, New::default);
    let before = cluster.backup(ONE).unwrap();
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
    let after = cluster.backup(ONE).unwrap();
    for (backup, version, exit) in [(before, 1, None), (after, 2, Some(&TOO_OLD))] {
        assert_eq!(backup::verify(&backup[..]).unwrap().version, version);
        cluster.rebuild(&file(ALL), ONE, &backup);
        cluster.deploy(ONE, Old::default);
        cluster.run(seconds(1));
        assert_eq!(cluster.exit(ONE), exit);
    }
}

#[test]
fn a_rise_that_is_never_committed_does_not_forbid_a_rollback() {
    let mut cluster = cluster(&[THREE]);
    deploy::<New>(&mut cluster, THREE);
    cluster.kill(TWO);
    cluster.kill(THREE);
    cluster.propose(ONE, NewCommand::Cancel);
    cluster.run(millis(100));
    cluster.kill(ONE);
    for pid in [TWO, THREE, ONE] {
        deploy::<Old>(&mut cluster, pid);
    }
    assert_eq!(run(&mut cluster, add(1)), Ok(1));
}

/// No log shows that the rise is committed.
#[test]
fn a_rollback_right_after_the_rise_stops_all_servers_before_they_apply_it() {
    let mut cluster = cluster(&[THREE]);
    deploy::<New>(&mut cluster, THREE);
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
    for pid in ALL {
        cluster.deploy(pid, Old::default);
    }
    cluster.run(seconds(3));
    assert_eq!(ALL.map(|pid| cluster.exit(pid)), [Some(&TOO_OLD); 3]);
    for pid in ALL {
        cluster.deploy(pid, New::default);
    }
    assert_eq!(cluster.read(THREE, |new| new.cancelled), Some(1));
}

/// Server 3 never ran the new program. It loses its disk while a client keeps trying a new command.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn an_old_server_that_rejoins_still_blocks_the_rise() {
    let mut cluster = cluster(&[THREE]);
    cluster.wipe(THREE);
    cluster.start(THREE);
    let end = cluster.now() + seconds(8);
    while cluster.now() < end {
        assert_eq!(run(&mut cluster, NewCommand::Cancel), Err(vec![THREE]), "{cluster:#?}");
    }
}

#[test]
fn servers_whose_program_is_too_old_are_refused_and_both_sides_say_why() {
    let mut cluster = cluster(&[]);
    let next = [ONE, FOUR, FIVE];
    for pid in [FOUR, FIVE] {
        cluster.install(pid, file(next)).is_join_only = true;
        cluster.deploy(pid, Old::default);
    }
    let call = cluster.reconfigure(ONE, next);
    cluster.run(seconds(30));
    assert_eq!(cluster.members(), ALL);
    assert_eq!(cluster.problem_kind(FOUR), Some(Kind::IncompatibleProgram));
    assert_eq!(cluster.concerned(ONE, Kind::IncompatibleProgram), [FOUR, FIVE]);

    for pid in [FOUR, FIVE] {
        cluster.deploy(pid, New::default);
    }
    assert_eq!(cluster.wait_for_result(call), Some(Ok(())));
    assert_eq!(cluster.warnings(ONE), []);
}

#[test]
fn the_old_program_runs_again_after_a_restore_drops_the_first_new_command() {
    let mut cluster = cluster(&ALL);
    for pid in ALL {
        cluster.deploy(pid, New::default);
    }
    cluster.run(seconds(2));
    assert_eq!(run(&mut cluster, NewCommand::Cancel), Ok(2));
    let backup = cluster.backup(ONE).unwrap();
    let cancel = backup::commands(&backup[..]).unwrap().last().unwrap().unwrap();

    for pid in ALL {
        cluster.deploy(pid, Old::default);
        cluster.wipe(pid);
    }
    let options = RestoreOptions::new().before(cancel.index);
    cluster.prepare_restore(ONE, &backup, options).unwrap().commit().unwrap();
    for pid in ALL {
        cluster.start(pid);
    }
    assert_eq!(run(&mut cluster, add(1)), Ok(1));
}
