//! The runbook's rollback after wrong results, under load and with a leadership that may move at
//! the worst moment.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use super::*;
use crate::backup;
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

    /// Returns the backup from which the old program continues, or `None` if the runbook gives up.
    fn save_results(&mut self) -> Option<Vec<u8>> {
        let leader = self.cluster.leader().unwrap();
        let term = self.cluster.status(leader).unwrap().term;
        let mut others = self.cluster.pids();
        others.retain(|&pid| pid != leader);
        self.random.shuffle(&mut others);
        if self.random.u8(..4) == 0 {
            self.cluster.transfer_leadership(leader, others[0]);
        }
        for &pid in &others {
            self.work();
            self.cluster.kill(pid);
        }
        for &pid in &others {
            let log = self.cluster.backup(pid).unwrap();
            if backup::verify(&log[..]).unwrap().term > term {
                return None;
            }
        }
        // Acknowledgements that were already on their way can still commit entries.
        self.work();
        self.cluster.run(seconds(1));
        let index = self.cluster.request_snapshot(leader).unwrap();
        let is_written =
            |it: &Cluster<Old>| it.status(leader).unwrap().snapshot >= index.position();
        assert!(self.cluster.run_until(seconds(10), is_written));
        self.work();
        let status = self.cluster.status(leader).unwrap();
        assert_eq!(status.snapshot, status.committed, "a lone leader has committed");
        self.cluster.kill(leader);
        Some(self.cluster.backup(leader).unwrap())
    }
}

/// Returns whether the rollback has taken place.
fn roll_back(seed: u64) -> bool {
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
    let Some(backup) = rollback.save_results() else { return false };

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
    true
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn the_rollback_after_wrong_results_keeps_every_answered_result_or_gives_up() {
    let completed = (0..24).filter(|&seed| roll_back(seed)).count();
    assert!((12..24).contains(&completed), "{completed} rollbacks were completed");
}
