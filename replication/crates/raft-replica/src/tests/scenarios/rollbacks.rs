//! The runbook's rollback after wrong results, under load and with a leadership that may move at
//! the worst moment.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use super::*;
use crate::backup::{self, RestoreTime};
use crate::machine::{Entry, StateMachine};
use crate::testing::Ticket;

/// Stores the price of each order, which the defective release gets wrong.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Shop<const PRICE: u32>(BTreeMap<u64, u32>);

type Old = Shop<10>;
type Defective = Shop<99>;

impl<const PRICE: u32> StateMachine for Shop<PRICE> {
    type Command = u64;
    type Response = u32;

    fn apply(&mut self, order: u64, _: &Entry) -> u32 {
        self.0.insert(order, PRICE);
        PRICE
    }
}

struct Rollback {
    cluster: Cluster<Old>,
    random: Rng,
    /// The position in this list is the number of the order.
    tickets: Vec<Ticket>,
}

impl Rollback {
    /// Lets clients order at all running servers for a moment.
    fn work(&mut self) {
        for _ in 0..self.random.u8(1..20) {
            let server = self.random.choice(self.cluster.running().collect::<Vec<_>>()).unwrap();
            let ticket = self.cluster.propose(server, self.tickets.len() as u64);
            self.tickets.push(ticket);
            self.cluster.run(Duration::from_micros(self.random.u64(..3_000)));
        }
    }

    /// Stops the servers one after the other, and returns the best log of a random majority.
    fn stop(&mut self) -> Vec<u8> {
        let mut pids = self.cluster.pids();
        self.random.shuffle(&mut pids);
        if self.random.bool() {
            let leader = self.cluster.leader().unwrap();
            self.cluster.transfer_leadership(leader, pids[0]);
        }
        for &pid in &pids {
            self.work();
            self.cluster.kill(pid);
        }
        self.random.shuffle(&mut pids);
        let majority = &pids[..=pids.len() / 2];
        let logs = majority.iter().map(|&pid| self.cluster.backup(pid).unwrap());
        let last_entry = |log: &Vec<u8>| {
            let info = backup::verify(&log[..]).unwrap();
            (info.term, info.index)
        };
        logs.max_by_key(last_entry).unwrap()
    }
}

/// Lets the defective release turn a backup into a snapshot, as `raftctl compact` does.
fn compact(backup: &[u8], seed: u64) -> Vec<u8> {
    let mut copy = Cluster::new(1, seed, Defective::default);
    copy.wipe(ONE);
    copy.restore_with(ONE, backup, RestoreTime::Keep).unwrap();
    copy.start(ONE);
    copy.run(seconds(3));
    copy.request_snapshot(ONE).unwrap();
    copy.run(seconds(3));
    copy.backup(ONE).unwrap()
}

fn roll_back(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut cluster = Cluster::new(if random.bool() { 3 } else { 5 }, seed, Old::default);
    let pids = cluster.pids();
    for &pid in &pids {
        cluster.deploy(pid, Defective::default);
    }
    cluster.run(seconds(3));
    let mut rollback = Rollback { cluster, random, tickets: Vec::new() };
    rollback.work();
    rollback.cluster.run(seconds(1));
    let backup = compact(&rollback.stop(), seed);

    let Rollback { mut cluster, tickets, .. } = rollback;
    let responses: Vec<_> = tickets.into_iter().map(|ticket| cluster.response(ticket)).collect();
    assert_eq!(responses[0], Some(99), "the defective release has not run");
    for &pid in &pids {
        cluster.wipe(pid);
    }
    cluster.restore(ONE, &backup).unwrap();
    for &pid in &pids {
        cluster.deploy(pid, Old::default);
    }
    cluster.run(seconds(10));
    for &pid in &pids {
        let prices = cluster.read(pid, |shop| shop.0.clone()).unwrap();
        for (order, response) in (0..).zip(&responses) {
            if response.is_some() {
                assert_eq!(prices.get(&order), response.as_ref(), "seed {seed}, order {order}");
            }
        }
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn the_rollback_after_wrong_results_keeps_every_answered_result() {
    for seed in 0..24 {
        roll_back(seed);
    }
}
