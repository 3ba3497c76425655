//! Tests of single messages that the simulation hardly ever delays that much.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::message::{Body, Message, Sender};
use crate::engine::jobs::LogJob;
use crate::engine::packet::{Content, Packet, Receiver};
use crate::engine::{Engine, Settings};
use crate::entry::{HardState, LogEntry, Payload, Position, Timestamp};
use crate::membership::{Address, ClusterId, DiskId, Member, MemberKind, Membership, Target};
use crate::storage::Recovered;

const CLUSTER: ClusterId = ClusterId(7);

/// Returns server 3 of three servers. Its log has an entry for each of these targets.
fn engine(targets: &[u64], has_lost_entries: bool) -> Engine {
    let member =
        |pid| (Pid::new(pid), Member { disk: DiskId(pid.into()), kind: MemberKind::Voter });
    let members: BTreeMap<Pid, Member> = (1..=3).map(member).collect();
    let entry = |(index, &id): (u64, &u64)| {
        let target = Target { id, servers: members.keys().copied().collect() };
        let members = members.clone();
        let membership = Membership { cluster: CLUSTER, members, target, ..Membership::default() };
        let payload = Payload::Membership(membership.into());
        LogEntry { at: Position { term: 1, index }, time: Timestamp(1), payload }
    };
    let recovered = Recovered {
        disk: DiskId(3),
        start: 2,
        state: HardState { term: 4, vote: None },
        snapshot: None,
        entries: (1..).zip(targets).map(entry).collect(),
        has_lost_entries,
        damage: None,
    };
    Engine::new(Pid::new(3), recovered, BTreeMap::new(), Settings::default(), 1)
}

fn receive(engine: &mut Engine, from: u32, content: Content) {
    let to = Receiver { pid: Pid::new(3), disk: Some(DiskId(3)) };
    let sender = Sender { pid: Pid::new(from), disk: DiskId(from.into()) };
    let packet = Packet { cluster: Some(CLUSTER), from: sender, to, passed: Vec::new(), content };
    engine.receive(Pid::new(from), packet);
}

/// Server 2 leads term 5, and has committed the first entry.
fn heartbeat() -> Content {
    let previous = Position { term: 1, index: 1 };
    let body = Body::Append { round: 1, previous, entries: Vec::new(), commit: 1 };
    Content::Consensus(Message { term: 5, body })
}

#[test]
fn each_leader_must_say_what_was_lost() {
    let mut engine = engine(&[0], true);
    let asks = |engine: &mut Engine| {
        (0..4).for_each(|_| engine.advance(Duration::from_millis(100), Timestamp(1)));
        engine
            .output()
            .packets
            .iter()
            .any(|(_, packet)| packet.content == Content::Lost { start: 2 })
    };
    receive(&mut engine, 2, heartbeat());
    assert!(asks(&mut engine));
    // The answer of a former leader is late. It does not know what the new leader has.
    receive(&mut engine, 1, Content::Regain { start: 2, last: Position { term: 4, index: 90 } });
    receive(&mut engine, 2, heartbeat());
    assert!(asks(&mut engine));
    // An earlier process had lost entries, too.
    receive(&mut engine, 2, Content::Regain { start: 1, last: Position { term: 5, index: 1 } });
    receive(&mut engine, 2, heartbeat());
    assert!(asks(&mut engine));
    receive(&mut engine, 2, Content::Regain { start: 2, last: Position { term: 5, index: 1 } });
    receive(&mut engine, 2, heartbeat());
    let output = engine.output();
    assert!(output.log.iter().any(|job| matches!(job, LogJob::EndLoss)));
}

#[test]
fn a_change_may_follow_one_that_is_not_committed() {
    let mut engine = engine(&[0, 8], false);
    receive(&mut engine, 2, heartbeat());
    let servers = (1..=3).map(|pid| (Pid::new(pid), Address::default())).collect();
    engine.reconfigure(9, servers);
    assert_eq!(engine.reconfigured(), None);
}
