//! A power cut on all servers never looks like corruption, and loses no answered command.
//!
//! The variable `POWER_CUTS` sets their number.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;
use crate::storage::{DiskFault, OpenError};
use crate::testing::Ticket;
use crate::tests::{run_all, setting};

const CUTS_PER_CLUSTER: u64 = 25;

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn power_cuts_on_all_servers_cause_no_corruption_and_lose_nothing() {
    let cuts = setting("POWER_CUTS").unwrap_or(500);
    run_all(0..cuts.div_ceil(CUTS_PER_CLUSTER), cut_repeatedly);
}

fn cut_repeatedly(seed: u64) {
    let _name = NameSeed(seed);
    let mut random = Rng::with_seed(seed);
    let mut cluster = Scenario(Cluster::with_settings(3, seed, small_log(), Recorder::default));
    // The end of a process can interrupt the loading of its snapshot.
    cluster.expects_machine_failures = true;
    cluster.write(ONE, [0]);
    cluster.run(seconds(1));
    let members = ALL.map(|pid| cluster.id(pid));
    let mut answered = BTreeSet::from([0]);
    let mut last_id = 0;

    for _ in 0..CUTS_PER_CLUSTER {
        for (id, ticket) in load_until_all_crash(&mut cluster, &mut last_id, &mut random) {
            if cluster.response(ticket).is_some() {
                answered.insert(id);
            }
        }
        for pid in ALL {
            cluster.cut_power(pid);
            while random.u8(..3) == 0 {
                cut_during_start(&mut cluster, pid, &mut random);
            }
        }
        cluster.restart(&ALL);
        assert_eq!(ALL.map(|pid| cluster.id(pid)), members, "a member was replaced");

        let reader = random.choice(ALL).unwrap();
        let applied = cluster.read(reader, |recorder| BTreeSet::from_iter(recorder.ids.clone()));
        assert!(answered.is_subset(&applied.unwrap()), "an answered command is lost");
    }

    assert!(answered.len() as u64 > CUTS_PER_CLUSTER, "the cluster had no load");
    for pid in ALL {
        let events = cluster.events(pid);
        // A simulated process keeps running for a moment after its crash, and cannot read its disk
        // then.
        let mut corruptions = cluster.raised(pid, Kind::Corruption);
        corruptions.retain(|condition| !condition.message.ends_with("the process has ended"));
        assert!(corruptions.is_empty(), "{events:?}");
        assert!(events.iter().any(|event| matches!(event, Event::Snapshot(_))), "{events:?}");
    }
}

/// Proposes commands. After a while, each server stops at one of its next disk operations.
fn load_until_all_crash(
    cluster: &mut Scenario,
    last_id: &mut u64,
    random: &mut Rng,
) -> Vec<(u64, Ticket)> {
    let mut tickets = Vec::new();
    let fatal_step = random.u32(..20);
    for step in 0..fatal_step + 8 {
        if step == fatal_step {
            for pid in ALL {
                let disk = cluster.disk(pid);
                disk.inject(disk.changes() + random.u64(..8), DiskFault::Crash);
            }
        }
        let running: Vec<Pid> = cluster.running().collect();
        let Some(server) = random.choice(running) else { break };
        *last_id += 1;
        let size = random.usize(..2_000) >> random.u8(..4);
        let padding = if random.bool() { "\0" } else { "x" }.repeat(size);
        let command = Command { id: *last_id, padding, response_bytes: 0 };
        tickets.push((*last_id, cluster.submit(server, command)));
        cluster.run(Duration::from_micros(random.u64(..2_000)));
    }
    tickets
}

fn cut_during_start(cluster: &mut Scenario, pid: Pid, random: &mut Rng) {
    let disk = cluster.disk(pid);
    disk.inject(disk.changes() + random.u64(..8), DiskFault::Crash);
    let result = cluster.try_start(pid);
    assert!(matches!(result, Ok(()) | Err(OpenError::Io(_))), "{result:?}");
    cluster.cut_power(pid);
}
