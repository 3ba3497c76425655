//! Clients that repeat their request ids on any server, at any later time.

use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::Journals;
use super::site::Site;
use crate::RequestId;
use crate::tests::journal::Labelled;
use crate::timestamp::Timestamp;

/// The clients take turns. One calls the library directly, and one calls a service without giving a
/// name.
const OWNERS: [Option<&str>; 4] = [None, Some(""), Some("alice"), Some("bob")];

#[derive(Default)]
pub(super) struct Retries {
    requests: Vec<Request>,
}

#[derive(Clone, Copy)]
struct Request {
    id: RequestId,
    owner: Option<&'static str>,
    /// The id of its command in the history.
    command: u64,
    needs_upgrade: bool,
}

impl Retries {
    /// Begins the first attempt of a request, or a further one.
    pub(super) fn begin(&mut self, site: &mut Site, server: Pid, random: &mut Rng) {
        let recent = &self.requests[self.requests.len().saturating_sub(4)..];
        let known = match random.u8(..16) {
            0..4 => random.choice(recent).copied(),
            4..6 => random.choice(&self.requests).copied(),
            6..8 => self.at_the_ends_of_the_table(site, random),
            // A faulty client uses an id for a second command.
            8 => recent.last().copied().map(|last| self.add(last.id, site, random)),
            _ => None,
        };
        let request =
            known.unwrap_or_else(|| self.add(new_id(&site.cluster, server, random), site, random));
        request.attempt(site, server, random);
    }

    /// Repeats the ids that a restore is most likely to have lost: the greatest ones, and the most
    /// recent ones.
    pub(super) fn repeat_latest(&self, site: &mut Site, random: &mut Rng) {
        let in_table = site.checks.borrow().model.request_ids();
        let greatest = &in_table[in_table.len().saturating_sub(4)..];
        let running: Vec<Pid> = site.cluster.running().collect();
        for (age, request) in self.requests.iter().rev().enumerate() {
            if age < 4 || greatest.contains(&request.id) {
                request.attempt(site, *random.choice(&running).unwrap(), random);
            }
        }
    }

    /// Returns the request that the table will forget next, or the request that a restore is most
    /// likely to drop.
    fn at_the_ends_of_the_table(&self, site: &Site, random: &mut Rng) -> Option<Request> {
        let ids = site.checks.borrow().model.request_ids();
        let id = if random.bool() { ids.first()? } else { ids.last()? };
        self.requests.iter().find(|request| request.id == *id).copied()
    }

    fn add(&mut self, id: RequestId, site: &Site, random: &mut Rng) -> Request {
        let command = site.checks.borrow_mut().history.add_repeatable() as u64;
        let owner = OWNERS[self.requests.len() % OWNERS.len()];
        let request = Request { id, owner, command, needs_upgrade: random.u8(..8) == 0 };
        self.requests.push(request);
        request
    }

    /// Gives up the ids that lose their protection when a restore sets the time back.
    pub(super) fn give_up_from(&mut self, time: Timestamp) {
        self.requests.retain(|request| {
            time.ahead_of(Timestamp::of_id(request.id)) >= Duration::from_millis(1)
        });
    }
}

impl Request {
    fn attempt(self, site: &mut Site, server: Pid, random: &mut Rng) {
        let mut tags = vec![1, 2, 3];
        random.shuffle(&mut tags);
        let label = self.needs_upgrade.then_some(0);
        site.submit_once(server, self.owner, self.id, Labelled { id: self.command, tags, label });
    }
}

/// Returns an id from a clock that is about right, or that is as wrong as the server's. A few ids
/// lie so far in the future that the cluster must refuse them.
fn new_id(cluster: &Journals, server: Pid, random: &mut Rng) -> RequestId {
    let clock = if random.bool() {
        cluster.servers[&server].wall_clock(cluster.now())
    } else {
        cluster.time(server)
    };
    let ahead = if random.u8(..8) == 0 { random.u64(..4_000) } else { random.u64(..10) };
    let time = Timestamp::after_epoch(clock.since_epoch() + Duration::from_millis(ahead));
    let mut bits = [0; 10];
    random.fill(&mut bits);
    RequestId::from_parts(time.since_epoch(), bits)
}
