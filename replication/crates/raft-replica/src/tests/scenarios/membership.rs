//! An operator changes the members, also at bad moments.

use fastrand::Rng;

use super::fixture::roles;
use super::*;
use crate::id::Index;

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn all_servers_can_be_replaced_while_the_cluster_works() {
    let mut cluster = Scenario::new(3);
    let six = Pid::new(6);
    let mut id = 0;
    // The files of the new servers do not list all members.
    for (members, stay) in [([THREE, FOUR, FIVE], 1), ([FOUR, FIVE, six], 2)] {
        cluster.add(&members[stay..], &members);
        let call = cluster.reconfigure(members[0], members);
        while cluster.result(call).is_none() {
            cluster.write(members[0], [id]);
            id += 1;
        }
        assert_eq!(cluster.result(call), Some(Ok(())), "{cluster:#?}");
    }
    cluster.assert_reads(six, 0..id);
    assert_eq!([ONE, TWO, THREE].map(|pid| cluster.exit(pid)), [Some(&REMOVED); 3]);
}

#[test]
fn a_leader_gets_the_result_of_its_own_removal() {
    let mut cluster = Scenario::new(2);
    assert_eq!(cluster.try_change(ONE, &file([TWO])), Ok(()));
    cluster.write(TWO, [1]);
    assert!(cluster.events(TWO).contains(&Event::Members(vec![TWO])));
}

/// The leader fails while it adds a server, and the next one may know nothing of that server.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_change_ends_although_leaders_fail() {
    for_seeds(100, |seed| {
        let mut cluster = Scenario::with_seed(3, seed);
        let mut random = Rng::with_seed(seed);
        cluster.add(&[FOUR], &[ONE, TWO, FOUR]);
        cluster.reconfigure(ONE, [ONE, TWO, FOUR]);
        cluster.until(|it| it.raft(ONE).unwrap().progress().count() == 3);
        for _ in 0..random.u8(1..3) {
            cluster.run(Duration::from_micros(random.u64(..4_000)));
            let leader = cluster.leader().unwrap_or(ONE);
            // Only some servers learn of the last step.
            for other in cluster.pids().into_iter().filter(|_| random.bool()) {
                cluster.cut(leader, other);
            }
            cluster.run(Duration::from_micros(random.u64(..2_000)));
            cluster.kill(leader);
            cluster.run(millis(random.u64(..5_000)));
            cluster.repair();
            cluster.start(leader);
        }
        cluster.wait_for_promotion(FOUR);
        cluster.until(|it| it.members() == [ONE, TWO, FOUR]);
        cluster.write(FOUR, [1]);
    });
}

#[test]
fn a_refused_change_has_no_effect() {
    let mut cluster = Scenario::new(3);
    assert_eq!(cluster.try_change(ONE, &file([FOUR, FIVE])), Err(CallError::NoMemberStays));
    assert_eq!(cluster.try_change(TWO, &roles(&[], &ALL)), Err(CallError::NoVoters));
    cluster.kill(THREE);
    cluster.run(seconds(5));
    assert_eq!(cluster.raft(ONE).unwrap().log().membership_index(), Index(1));
}

#[test]
fn a_change_succeeds_only_if_the_members_are_as_asked() {
    let mut cluster = Scenario::new(2);
    assert_eq!(cluster.try_change(TWO, &file([ONE, TWO, THREE])), Err(CallError::TimedOut));
    let call = cluster.reconfigure(TWO, [ONE, TWO, THREE]);
    cluster.run(seconds(1));
    cluster.change(ONE, &[ONE, TWO]);
    assert_eq!(cluster.wait_for_result(call), Some(Err(CallError::Superseded)));
}

#[test]
fn of_two_simultaneous_changes_one_is_superseded() {
    let mut cluster = Scenario::new(4);
    let calls =
        [(ONE, THREE), (TWO, FOUR)].map(|(at, third)| cluster.reconfigure(at, [ONE, TWO, third]));
    let results = calls.map(|call| cluster.wait_for_result(call).unwrap());
    assert_eq!(results, [Ok(()), Err(CallError::Superseded)]);
    assert_eq!(cluster.members(), [ONE, TWO, THREE]);
}

/// A short log can stand for a large state, so even a small lag counts.
#[test]
fn a_new_server_gets_no_vote_before_it_has_written_the_log() {
    let mut cluster = Scenario::new(1);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(1));
    cluster.assert_status(ONE, "the membership change waits for server 2 to start and join");
    cluster.add(&[TWO], &[ONE, TWO]);
    cluster.server(TWO).disk_delay = FOREVER;
    cluster.run(seconds(5));
    cluster.write(ONE, [1]);
    cluster.assert_status(ONE, "the membership change waits for server 2 to catch up");
    let status = cluster.status(ONE).unwrap();
    assert!(status.members.iter().map(|member| member.voter).eq([true, false]));
    assert_eq!(status.target, [ONE, TWO]);
}

/// The first leader postpones the step. The next one never waited for server 2.
#[test]
fn no_leader_counts_on_a_dead_server() {
    let mut cluster = Scenario::new(3);
    cluster.kill(TWO);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(10));
    cluster.assert_status(ONE, "the membership change needs server 2 to keep a majority");
    cluster.assert_status(THREE, "the membership change waits for the removal of server 3");
    cluster.restart(&[ONE]);
    cluster.run(seconds(10));
    cluster.write(ONE, [1]);
    cluster.change(ONE, &[ONE, THREE]);
}

/// Such a server still answers heartbeats.
#[test]
fn a_server_whose_disk_hangs_is_removed_first() {
    for hanging in [TWO, THREE] {
        let mut cluster = Scenario::new(3);
        cluster.server(hanging).disk_delay = FOREVER;
        cluster.change(ONE, &[ONE]);
        cluster.write(ONE, [1]);
        cluster.until(|it| it.running().eq([ONE]));
    }
}

#[test]
fn a_removed_server_stops_although_it_does_not_know_the_leader() {
    let mut cluster = Scenario::new(3);
    cluster.isolate(THREE);
    cluster.add(&[FOUR], &[ONE, TWO, FOUR]);
    cluster.change(ONE, &[ONE, TWO, FOUR]);
    cluster.elect(FOUR);
    cluster.repair();
    cluster.until(|it| it.exit(THREE) == Some(&REMOVED));
}

/// Server 1 rejects the other voter. It needs the vote of server 4 itself, and that learner stores
/// the newest log.
#[test]
fn a_replaced_promotion_does_not_prevent_an_election() {
    let mut cluster = Scenario::new(3);
    let all = [ONE, TWO, THREE, FOUR];
    cluster.add(&[FOUR], &all);
    cluster.server(FOUR).disk_delay = millis(100);
    cluster.reconfigure(ONE, all);
    // Only the leader gets the promotion.
    cluster.until(|it| it.raft(ONE).unwrap().log().membership().voters().count() == 4);
    cluster.kill_all(&all[1..]);
    cluster.run(seconds(1));
    cluster.kill(ONE);
    cluster.restart(&all[1..]);
    // Only the learner gets the first entry of the next leader.
    cluster.until(|it| it.leader().is_some());
    let (leader, voter) = if cluster.leader() == Some(TWO) { (TWO, THREE) } else { (THREE, TWO) };
    cluster.kill(voter);
    cluster.run(seconds(1));
    cluster.assert_status(FOUR, "waits for server 4 to catch up");
    cluster.kill(leader);
    cluster.restart(&[ONE, voter]);
    cluster.write(ONE, [1]);
}

#[test]
fn a_late_request_does_not_undo_a_later_change() {
    let mut cluster = Scenario::new(3);
    let call = cluster.reconfigure(TWO, [ONE, TWO]);
    let packets = cluster.capture(TWO, ONE, seconds(3));
    assert_eq!(cluster.result(call), Some(Ok(())));
    cluster.start(THREE);
    cluster.change(ONE, &[ONE, TWO, THREE]);
    for packet in packets {
        cluster.inject(TWO, ONE, packet);
    }
    cluster.run(seconds(3));
    assert_eq!(cluster.members(), [ONE, TWO, THREE]);
}
