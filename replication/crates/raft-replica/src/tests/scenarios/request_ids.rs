//! A command with a request id is applied at most once, on whichever servers its client proposes
//! it.

use std::time::SystemTime;

use bytes::Bytes;

use super::*;
use crate::RequestId;
use crate::backup::RestoreTime;
use crate::machine::{NoResponse, RequestLimits};
use crate::testing::Ticket;
use crate::testing::server::EPOCH;

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a cluster that remembers three ids, and takes frequent snapshots.
fn with_small_table() -> Scenario {
    let requests = RequestLimits { max_ids: 3, ..RequestLimits::default() };
    Scenario::with(3, Settings { requests, ..small_log() }, Recorder::default)
}

/// Returns an id that is greater than all earlier ones with a correct time.
fn next_id(cluster: &mut Scenario) -> RequestId {
    cluster.run(millis(1));
    cluster.request_id()
}

fn true_time(cluster: &Scenario) -> SystemTime {
    SystemTime::UNIX_EPOCH + EPOCH + cluster.now()
}

fn submit(cluster: &mut Scenario, server: Pid, id: RequestId, command: u64) -> Ticket {
    cluster.propose_once(server, id, Command::from(command).encode())
}

fn outcome(cluster: &mut Scenario, ticket: Ticket) -> Result<Bytes, NoResponse> {
    let response = cluster.wait(ticket);
    response.ok_or_else(|| cluster.outcome(ticket).unwrap().unwrap_err().clone())
}

/// Makes one attempt, and checks its response if there is one.
fn attempt(
    cluster: &mut Scenario,
    server: Pid,
    id: RequestId,
    command: u64,
) -> Result<(), NoResponse> {
    let ticket = submit(cluster, server, id, command);
    assert_eq!(outcome(cluster, ticket)?, Command::from(command).response());
    Ok(())
}

/// Applies each command with a new id.
fn write_with_ids(cluster: &mut Scenario, commands: std::ops::Range<u64>) {
    for command in commands {
        let id = next_id(cluster);
        assert_eq!(attempt(cluster, ONE, id, command), Ok(()));
    }
}

/// Moves all clocks, and with them the time of the log if that is forward.
fn set_clocks(cluster: &mut Scenario, offset: Duration) {
    for server in cluster.servers.values_mut() {
        server.clock_offset = offset;
    }
    cluster.run(seconds(1));
}

fn start_from(cluster: &mut Scenario, backup: &[u8], time: RestoreTime) {
    for pid in ALL {
        cluster.wipe(pid);
    }
    cluster.restore_with(ONE, backup, time).unwrap();
    cluster.restart(&ALL);
}

#[test]
fn concurrent_attempts_share_one_application_and_another_command_is_refused() {
    let mut cluster = Scenario::new(3);
    let id = next_id(&mut cluster);
    let mut tickets = Vec::new();
    for server in [ONE, ONE, TWO, THREE] {
        tickets.push(submit(&mut cluster, server, id, 0));
    }
    for ticket in tickets {
        cluster.expect_response(ticket, 0);
    }
    assert_eq!(attempt(&mut cluster, TWO, id, 1), Err(NoResponse::Reused));
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Ok(()));
    cluster.assert_reads(THREE, 0..1);
}

#[test]
fn a_late_copy_is_refused_after_later_ids_have_displaced_its_id() {
    let mut cluster = with_small_table();
    let id = next_id(&mut cluster);
    cluster.isolate(THREE);
    let late = submit(&mut cluster, THREE, id, 0);
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Ok(()));
    write_with_ids(&mut cluster, 1..100);
    cluster.repair();
    assert_eq!(outcome(&mut cluster, late), Err(NoResponse::Expired));
    cluster.assert_reads(THREE, 0..100);
}

#[test]
fn a_late_copy_is_known_as_applied_after_its_response_has_expired() {
    let mut cluster = Scenario::new(3);
    let id = next_id(&mut cluster);
    cluster.isolate(THREE);
    let late = submit(&mut cluster, THREE, id, 0);
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Ok(()));
    set_clocks(&mut cluster, EPOCH + 23 * HOUR);
    assert_eq!(attempt(&mut cluster, ONE, id, 0), Ok(()));
    set_clocks(&mut cluster, EPOCH + 25 * HOUR);
    cluster.repair();
    assert_eq!(outcome(&mut cluster, late), Err(NoResponse::AlreadyApplied));
    cluster.assert_reads(THREE, 0..1);
}

#[test]
fn a_server_that_has_rejoined_knows_the_ids_and_responses_from_a_snapshot() {
    let mut cluster = with_small_table();
    let id = next_id(&mut cluster);
    assert_eq!(attempt(&mut cluster, ONE, id, 0), Ok(()));
    cluster.write(ONE, 1..200);
    cluster.wipe(THREE);
    cluster.start(THREE);
    assert_eq!(attempt(&mut cluster, THREE, id, 0), Ok(()));
    assert!(cluster.events(THREE).iter().any(|event| matches!(event, Event::SnapshotReceived(_))));
    cluster.assert_reads(THREE, 0..200);
}

#[test]
fn a_client_with_a_clock_ahead_locks_no_other_client_out() {
    let mut cluster = with_small_table();
    for _ in 0..10 {
        let early = RequestId::at(true_time(&cluster) + seconds(3));
        assert_eq!(attempt(&mut cluster, TWO, early, 99), Err(NoResponse::WrongClock));
    }
    write_with_ids(&mut cluster, 0..1);
    cluster.assert_reads(ONE, 0..1);
}

/// This is why `WrongClock` cannot promise that the command is never applied.
#[test]
fn an_id_that_was_too_early_is_applied_when_its_time_has_come() {
    let mut cluster = Scenario::new(3);
    let id = RequestId::at(true_time(&cluster) + seconds(3));
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Err(NoResponse::WrongClock));
    cluster.run(seconds(2));
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Ok(()));
}

#[test]
fn the_time_of_an_idle_cluster_advances_without_an_entry() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, [0]);
    let last = cluster.raft(ONE).unwrap().commit();
    cluster.run(seconds(30));
    let lag = true_time(&cluster).duration_since(cluster.time(THREE).to_system_time()).unwrap();
    assert!(lag < seconds(1), "{lag:?}");
    assert!(cluster.raft(ONE).unwrap().commit() <= last + 1, "only the acknowledgement may follow");
}

#[test]
fn the_time_of_a_server_with_a_wrong_clock_gives_valid_ids_in_a_full_table() {
    let mut cluster = with_small_table();
    for (offset, first) in [(Duration::ZERO, 0), (EPOCH + 2 * HOUR, 6)] {
        cluster.server(THREE).clock_offset = offset;
        write_with_ids(&mut cluster, first..first + 5);
        cluster.run(seconds(10));
        let id = RequestId::at(cluster.time(THREE).to_system_time());
        assert_eq!(attempt(&mut cluster, THREE, id, first + 5), Ok(()));
        assert_eq!(attempt(&mut cluster, TWO, id, first + 5), Ok(()));
    }
    cluster.assert_reads(ONE, 0..12);
}

#[test]
fn ids_from_correct_clocks_keep_working_after_the_time_has_jumped_ahead() {
    let mut cluster = Scenario::new(3);
    set_clocks(&mut cluster, EPOCH + 48 * HOUR);
    cluster.write(ONE, [0]);
    set_clocks(&mut cluster, EPOCH);
    let ids = [next_id(&mut cluster), next_id(&mut cluster)];
    for server in [TWO, THREE] {
        assert_eq!(attempt(&mut cluster, server, ids[1], 1), Ok(()));
        assert_eq!(attempt(&mut cluster, server, ids[0], 2), Ok(()));
    }
    cluster.assert_reads(ONE, 0..3);
}

/// Versions of a program can return responses of different sizes. Here a smaller limit has the same
/// effect.
#[test]
fn a_server_that_has_dropped_a_response_neither_applies_its_command_again_nor_diverges() {
    let mut cluster = Scenario::new(3);
    cluster.settings.requests.max_response_bytes = 0;
    cluster.restart(&[THREE]);
    let id = next_id(&mut cluster);
    assert_eq!(attempt(&mut cluster, THREE, id, 0), Ok(()));
    assert_eq!(attempt(&mut cluster, TWO, id, 0), Ok(()));
    assert_eq!(attempt(&mut cluster, THREE, id, 0), Err(NoResponse::AlreadyApplied));
    cluster.run(seconds(20));
    assert!(!cluster.status(ONE).unwrap().has(Kind::Diverged));
    cluster.assert_reads(THREE, 0..1);
}

#[test]
fn a_cluster_that_starts_from_a_backup_knows_exactly_the_ids_in_it() {
    let mut cluster = with_small_table();
    let in_snapshot = next_id(&mut cluster);
    assert_eq!(attempt(&mut cluster, ONE, in_snapshot, 0), Ok(()));
    cluster.write(ONE, 1..100);
    cluster.run(seconds(1));
    let in_log = next_id(&mut cluster);
    assert_eq!(attempt(&mut cluster, ONE, in_log, 100), Ok(()));
    cluster.kill(ONE);
    let offline = cluster.backup(ONE).unwrap();
    let lost = next_id(&mut cluster);
    assert_eq!(attempt(&mut cluster, TWO, lost, 101), Ok(()));

    start_from(&mut cluster, &offline, RestoreTime::Check);
    assert_eq!(attempt(&mut cluster, THREE, in_snapshot, 0), Ok(()));
    assert_eq!(attempt(&mut cluster, THREE, in_log, 100), Ok(()));
    assert_eq!(attempt(&mut cluster, THREE, lost, 101), Ok(()));
    cluster.assert_reads(THREE, 0..102);
}

/// The guarantees say: "`--reset-time` also drops the ids that are then in the future."
#[test]
fn only_a_reset_of_the_time_lowers_a_floor_that_is_in_the_future() {
    for (time, expected) in
        [(RestoreTime::Keep, Err(NoResponse::Expired)), (RestoreTime::Reset, Ok(()))]
    {
        let mut cluster = with_small_table();
        set_clocks(&mut cluster, EPOCH + HOUR);
        for command in 0..5 {
            let id = RequestId::at(true_time(&cluster) + HOUR);
            assert_eq!(attempt(&mut cluster, ONE, id, command), Ok(()));
        }
        set_clocks(&mut cluster, EPOCH);
        let backup = cluster.backup(ONE).unwrap();
        start_from(&mut cluster, &backup, time);

        // The ids from the future must not take the space of these.
        let ids = [next_id(&mut cluster), next_id(&mut cluster), next_id(&mut cluster)];
        for server in [TWO, THREE] {
            for (command, id) in (5..).zip(ids) {
                assert_eq!(attempt(&mut cluster, server, id, command), expected, "{time:?}");
            }
        }
    }
}
