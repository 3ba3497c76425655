//! Malformed and forged packets.

use std::collections::{BTreeMap, HashMap};
use std::mem::{Discriminant, discriminant};

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::consensus::{Attempt, Body, Message};
use crate::engine::packet::{Content, Packet, PeerIdentity};
use crate::engine::{Call, Question};
use crate::id::{ClusterId, Index, LogId, MemberId, Term};
use crate::machine::{SpaceUse, encode_command};
use crate::status::ConditionKind;
use crate::testing::process::{Clocks, Input, Process, Worker};
use crate::testing::server::EPOCH;
use crate::tests::formats::packets::contents;
use crate::tests::{run_all, setting};
use crate::timestamp::Timestamp;

const EXTREMES: [u64; 9] =
    [0, 1, 1 << 31, 1 << 32, (1 << 62) - 1, 1 << 62, 1 << 63, u64::MAX - 1, u64::MAX];

type Kind = (Discriminant<Content>, Option<Discriminant<Body>>);

fn kind(content: &Content) -> Kind {
    let body = if let Content::Raft(message) = content { Some(&message.body) } else { None };
    (discriminant(content), body.map(discriminant))
}

/// Returns a similar packet. Most mutations replace a number.
fn mutate(packet: &Packet, random: &mut Rng) -> Packet {
    loop {
        let mut bytes = packet.encode().to_vec();
        for _ in 0..random.u8(1..3) {
            let at = random.usize(..bytes.len());
            match random.u8(..8) {
                0 => bytes[at] = random.u8(..),
                1 => bytes[at] = bytes[at].wrapping_add_signed(random.i8(-2..=2)),
                2 => {
                    let end = bytes.len().min(at + 8);
                    bytes[at..end].fill(u8::MAX);
                }
                _ => {
                    let Some(last) = bytes[at..].iter().position(|byte| *byte < 0x80) else {
                        continue;
                    };
                    let varint = postcard::to_vec(&random.choice(EXTREMES).unwrap()).unwrap();
                    bytes.splice(at..=at + last, varint);
                }
            }
        }
        if let Ok(packet) = Packet::decode(&bytes.into()) {
            return packet;
        }
    }
}

fn request(process: &mut Process, step: u64, random: &mut Rng) {
    let command = || encode_command::<Recorder>(&Command::from(step).encode()).unwrap();
    let call = |call| Input::Call(step, call, FOREVER);
    match step {
        40 => process.inputs.push(call(Call::TransferLeadership(THREE))),
        80 => process.inputs.push(call(Call::Reconfigure(file([TWO, THREE, FOUR])))),
        _ if step % 50 == 20 => _ = process.parts.engine.inquire(Question::CanStop, FOREVER),
        _ if random.bool() => _ = process.reads.submit(),
        _ => {
            for _ in 0..=step % 3 {
                // A forged report of a full disk makes the server refuse commands.
                _ = process.commands.submit(command(), SpaceUse::MayGrow);
            }
        }
    }
}

/// Runs a snapshot transfer, a membership change, an election, commands and reads. The network
/// delivers the packets that `tamper` returns.
///
/// The processes run outside the simulation, since its safety checks do not hold if members lie.
fn run_tampered(seed: u64, mut tamper: impl FnMut(Packet) -> Vec<Packet>) {
    let mut cluster = Scenario::with_small_log(3);
    let mut random = Rng::with_seed(seed);
    cluster.network.cut(ONE, THREE);
    cluster.write(ONE, 0..150);
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
    cluster.add(&[FOUR], &[ONE, TWO, THREE, FOUR]);
    cluster.run(millis(90));
    let mut processes = BTreeMap::new();
    for (&pid, server) in &mut cluster.servers {
        let mut process = server.process.take().unwrap();
        process.audit.expect_forgeries();
        processes.insert(pid, process);
    }
    for step in 0..250 {
        if let Some(process) = processes.get_mut(&TWO) {
            request(process, step, &mut random);
        }
        for from in cluster.pids() {
            let Some(mut process) = processes.remove(&from) else { continue };
            let Some(packets) = turn(&mut process, cluster.now() + millis(20 * step)) else {
                continue;
            };
            processes.insert(from, process);
            for (to, packet) in packets {
                let is_lost = random.u8(..50) == 0;
                if is_lost {
                    continue;
                }
                let inputs =
                    tamper(packet).into_iter().map(|packet| Input::Packet(from, packet.encode()));
                if let Some(process) = processes.get_mut(&to) {
                    process.inputs.extend(inputs);
                }
            }
        }
    }
}

/// Runs a turn and all its jobs. Returns the packets, or `None` if the process stops in an orderly
/// way.
fn turn(process: &mut Process, now: Duration) -> Option<Vec<(Pid, Packet)>> {
    let wall = Timestamp::after_epoch(EPOCH + now);
    let clocks = Clocks { wall, elapsed: now - process.last_turn, percent: 100 };
    let mut packets = process.turn(now, clocks).packets;
    for worker in [Worker::Log, Worker::Apply, Worker::Snapshots, Worker::Reader] {
        process.begin_work(worker);
        packets.extend(process.end_work(worker).ok()?.packets);
        while process.begin_work(worker) {
            packets.extend(process.end_work(worker).ok()?.packets);
        }
    }
    process.parts.engine.status();
    process.parts.engine.stopped().is_none().then_some(packets)
}

/// `SIMULATION_FORGERIES` sets the number of seeds.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn forged_packets_of_members_cause_no_panic() {
    run_all(0..setting("SIMULATION_FORGERIES").unwrap_or(100), |seed| {
        let mut random = Rng::with_seed(seed);
        let mut seen = HashMap::new();
        let rarity = 1 << random.u8(..6);
        run_tampered(seed, |packet| {
            // Rare kinds of packets get their share of the mutations.
            let count: &mut u32 = seen.entry(kind(&packet.content)).or_default();
            *count += 1;
            let copies = if random.u32(..rarity + count.isqrt()) == 0 { 3 } else { 0 };
            (0..copies).map(|_| mutate(&packet, &mut random)).chain([packet.clone()]).collect()
        });
    });
}

/// The servers in [`run_tampered`] never send some kinds of packets, so this test takes them from
/// the samples of the format. Each seed forges only one kind, because an eviction would stop the
/// servers before the others arrive.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn forged_packets_of_each_kind_cause_no_panic() {
    let seeds = setting("SIMULATION_FORGERIES").unwrap_or(contents().len() as u64);
    run_all(0..seeds, |seed| {
        let mut random = Rng::with_seed(seed);
        let content = contents().into_iter().cycle().nth(seed as usize).unwrap();
        run_tampered(seed, |packet| {
            // A forged request causes a response, so forging each packet would flood the network.
            if random.u8(..8) != 0 {
                return vec![packet];
            }
            let forged = Packet { content: content.clone(), ..packet.clone() };
            vec![mutate(&forged, &mut random), packet]
        });
    });
}

/// Returns real packets, grouped by their kind.
fn samples() -> Vec<Vec<Packet>> {
    let mut groups: Vec<Vec<Packet>> = Vec::new();
    run_tampered(0, |packet| {
        match groups.iter_mut().find(|group| kind(&group[0].content) == kind(&packet.content)) {
            Some(group) => group.push(packet.clone()),
            None => groups.push(vec![packet.clone()]),
        }
        vec![packet]
    });
    assert!(groups.len() >= 21, "only {} kinds", groups.len());
    groups
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn noise_and_packets_from_outside_the_cluster_change_nothing() {
    let samples = samples();
    let mut random = Rng::with_seed(0);
    // The ids in the samples are those of this cluster, since the seed is the same.
    let mut cluster = Scenario::with_small_log(3);
    let own = cluster.raft(ONE).unwrap().log().membership().cluster;
    let removed = cluster.id(THREE);
    assert!(samples.iter().flatten().any(|packet| packet.cluster == Some(own)));
    cluster.change(ONE, &[ONE, TWO]);
    let state = |it: &Scenario, pid| {
        // The noise comes from server 3, and may cause warnings about it.
        let is_warning = |event: &&Event| {
            matches!(event, Event::ConditionRaised(_) | Event::ConditionCleared(_))
        };
        let events = it.events(pid).iter().filter(|event| !is_warning(event)).count();
        (it.term(pid), it.raft(pid).unwrap().log().clone(), events, it.problem(pid))
    };
    for id in 0..5 {
        cluster.run(seconds(2));
        let before = [ONE, TWO].map(|pid| state(&cluster, pid));
        for _ in 0..2_000 {
            let group = random.choice(&samples).unwrap();
            let mut packet = mutate(random.choice(group).unwrap(), &mut random);
            let via = Pid::new(random.u32(1..=2));
            let to = Pid::new(random.u32(1..=2));
            packet.to = to;
            packet.to_member = Some(cluster.id(to));
            match random.u8(..3) {
                0 => packet.cluster = None,
                1 => packet.cluster = Some(ClusterId(!own.0)),
                _ => packet.from.member = removed,
            }
            let bytes = packet.encode();
            let start = bytes.slice(..random.usize(..6));
            let noise: Bytes =
                start.into_iter().chain((0..random.u8(..)).map(|_| random.u8(..))).collect();
            for bytes in [noise, bytes.slice(..random.usize(..bytes.len())), bytes] {
                cluster.inject(THREE, via, bytes);
            }
            cluster.run(millis(1));
        }
        assert_eq!([ONE, TWO].map(|pid| state(&cluster, pid)), before);
        assert!(cluster.write(TWO, [id]) < millis(100));
    }
    cluster.assert_reads(ONE, 0..5);
}

#[test]
fn a_second_leader_is_reported_once_and_stops_no_server() {
    let mut cluster = Scenario::new(3);
    let captured = cluster.capture(THREE, ONE, seconds(1));
    let real = Packet::decode(captured.first().unwrap()).unwrap();
    let term = cluster.term(ONE);
    let content = Content::Raft(Message { term, body: Body::TimeoutNow });
    let forged = Packet { content, ..real };
    let description = format!("both server 1 and server 3 lead term {term}");
    for id in 0..3 {
        cluster.inject(THREE, ONE, forged.encode());
        cluster.write(ONE, [id]);
        cluster.run(seconds(6));
        assert_eq!(cluster.problem_kind(ONE), Some(ConditionKind::SafetyViolation));
        cluster.assert_status(ONE, &description);
    }
    cluster.run(seconds(5));
    assert_eq!(cluster.problem(ONE), None);
    assert_eq!(cluster.raised(ONE, ConditionKind::SafetyViolation).len(), 1);
}

#[test]
fn a_huge_term_does_not_stop_the_cluster() {
    for term in EXTREMES {
        let mut cluster = Scenario::new(3);
        let real =
            Packet::decode(cluster.capture(THREE, ONE, seconds(1)).first().unwrap()).unwrap();
        let previous = LogId::default();
        let entries = Vec::new();
        let body = Body::AppendEntries { attempt: Attempt(0), previous, entries, commit: Index(0) };
        let from = PeerIdentity { pid: Pid::new(99), member: MemberId(99) };
        let forged =
            Packet { from, content: Content::Raft(Message { term: Term(term), body }), ..real };
        cluster.inject(THREE, ONE, forged.encode());
        cluster.write(ONE, [1]);
        cluster.restart(&[ONE, TWO, THREE]);
        cluster.assert_reads(TWO, 1..2);
    }
}
