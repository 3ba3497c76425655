//! Each command is applied exactly once, and gets its own response.

use super::*;
use crate::engine::packet::{Content, Packet, Proposal};
use crate::entry::OpenSession;
use crate::id::SessionId;
use crate::machine::NoResponse;

#[test]
fn a_lost_command_is_soon_retransmitted() {
    let mut cluster = Scenario::new(3);
    cluster.network.cut(TWO, ONE);
    let lost = cluster.submit(TWO, 2);
    cluster.write(ONE, [1]);
    cluster.network.join(TWO, ONE);
    cluster.run(millis(200));
    assert!(cluster.response(lost).is_some());
    cluster.assert_reads(ONE, 1..3);
}

#[test]
fn late_packets_of_an_earlier_process_change_nothing() {
    let mut cluster = Scenario::new(3);
    cluster.restart(&[TWO]);
    cluster.submit_all(TWO, 1..4);
    let packets = cluster.capture(TWO, ONE, seconds(1));
    cluster.restart(&[TWO]);
    for id in 4..9 {
        for packet in &packets {
            cluster.inject(TWO, ONE, packet.clone());
        }
        cluster.write(TWO, [id]);
    }
    cluster.assert_reads(TWO, 1..9);
}

#[test]
fn a_late_response_to_an_earlier_process_confirms_no_read() {
    let mut cluster = Scenario::new(3);
    cluster.begin_read(THREE).unwrap();
    let late = cluster.capture(ONE, THREE, millis(200));
    cluster.isolate(THREE);
    cluster.restart(&[THREE]);
    cluster.write(ONE, [1]);
    let read = cluster.begin_read(THREE).unwrap();
    cluster.run(millis(10));
    for packet in late {
        cluster.inject(ONE, THREE, packet);
    }
    assert!(!cluster.run_until(seconds(1), |it| it.is_read_ready(read)));
}

/// A new leader received no acknowledgement that would expose the disk. The first opening names an
/// outdated session.
#[test]
fn a_process_on_an_undetected_old_disk_gets_its_own_responses() {
    for restarts in 0..3 {
        let mut cluster = Scenario::new(3);
        let old = cluster.disk(THREE).copy();
        for _ in 0..restarts {
            cluster.restart(&[THREE]);
        }
        cluster.write(THREE, 1..21);
        cluster.replace_disk(THREE, old);
        cluster.elect(TWO);
        cluster.start(THREE);
        cluster.write(THREE, 21..31);
        cluster.assert_reads(ONE, 1..31);
    }
}

#[test]
fn a_removed_process_does_not_repeat_its_commands() {
    let mut cluster = Scenario::new(3);
    let ticket = cluster.submit(THREE, 1);
    cluster.run(Duration::from_micros(50));
    cluster.isolate(THREE);
    cluster.change(ONE, &[ONE, TWO]);
    cluster.reconfigure(ONE, [ONE, TWO, THREE]);
    cluster.repair();
    assert_eq!(cluster.wait(ticket), None);
    assert_eq!(cluster.exit(THREE), Some(&REMOVED));
    cluster.start(THREE);
    cluster.write(THREE, [2]);
    cluster.assert_reads(THREE, 1..3);
}

/// Another process runs with a copy of the data directory.
#[test]
fn a_process_stops_without_a_response_if_its_session_is_replaced() {
    let mut cluster = Scenario::new(3);
    let own = cluster.process(THREE).unwrap().parts.engine.session();
    let open = OpenSession::of(SessionId { nonce: 0, ..own }, Some(own));
    let real = Packet::decode(cluster.capture(THREE, ONE, seconds(1)).first().unwrap()).unwrap();
    let packet = Packet { content: Content::Proposal(Proposal::OpenSession(open)), ..real };
    cluster.inject(THREE, ONE, packet.encode());
    let ticket = cluster.submit(THREE, 1);
    assert_eq!(cluster.wait(ticket), None);
    assert_eq!(cluster.exit(THREE), Some(&Exit::Stopped(Stop::SessionEnded)));
    cluster.assert_reads(ONE, 0..0);
}

fn with_large_response(id: u64) -> Command {
    Command { response_bytes: 10_000, ..id.into() }
}

fn snapshot_bytes(cluster: &Scenario, server: Pid) -> usize {
    cluster.disk(server).content(cluster.files(server, ".snapshot").last().unwrap()).unwrap().len()
}

#[test]
fn a_snapshot_delivers_the_responses_within_the_limit() {
    let mut cluster =
        Scenario::with(3, Settings { response_bytes: 35_000, ..small_log() }, Recorder::default);
    let tickets = cluster.submit_all(THREE, (0..10).map(with_large_response));
    // The commands are on their way to the leader.
    cluster.run(Duration::from_micros(50));
    cluster.isolate(THREE);
    cluster.run(seconds(40));
    cluster.write(ONE, 10..300);
    cluster.run(seconds(1));
    assert!((30_000..40_000).contains(&snapshot_bytes(&cluster, ONE)));
    cluster.repair();
    cluster.write(THREE, [300]);
    for ticket in &tickets[3..] {
        assert_eq!(cluster.outcome(*ticket), Some(Err(&NoResponse::Lost)));
    }
    for (id, ticket) in (0..).zip(&tickets[..3]) {
        cluster.expect_response(*ticket, with_large_response(id));
    }
    cluster.assert_reads(THREE, 0..301);
}

#[test]
fn the_responses_of_an_idle_proposer_are_released() {
    let mut cluster = Scenario::with_small_log(2);
    cluster.write(TWO, (0..30).map(with_large_response));
    cluster.run(seconds(2));
    cluster.write(ONE, 30..100);
    cluster.run(seconds(2));
    assert!(snapshot_bytes(&cluster, ONE) < 10_000);
    let committed = cluster.committed(ONE);
    cluster.run(seconds(10));
    assert_eq!(cluster.committed(ONE), committed, "an idle cluster appends entries");
}

#[test]
fn a_leader_of_a_later_term_accepts_the_commands_that_its_log_has_lost() {
    let mut cluster = Scenario::new(3);
    cluster.isolate(ONE);
    let tickets = cluster.submit_all(ONE, 1..20);
    cluster.until(|it| it.leader().is_some_and(|leader| leader != ONE));
    // The commands reach no other leader.
    cluster.observer = Some(Box::new(|_, _, packets| {
        packets.retain(|(_, packet)| !matches!(packet.content, Content::Proposal(_)));
    }));
    cluster.repair();
    cluster.elect(ONE);
    cluster.expect_response(tickets[18], 19);
    cluster.assert_reads(TWO, 1..20);
}
