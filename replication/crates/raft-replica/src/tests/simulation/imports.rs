//! An import that outruns the snapshots, which take a different time on each server.
//!
//! Logs fill up, commands wait and the leadership moves, but none of that is a fault. So each server
//! that answers queries must be ready. In particular, a load balancer has a server left whenever a
//! majority answers queries.

use std::collections::BTreeMap;

use super::restores::await_voters;
use super::*;
use crate::engine::{InquiryId, Question};
use crate::testing::Ticket;

/// For how many election timeouts the import runs.
const IMPORT: u32 = 120;

/// A server can catch up, or learn of a new leader, between a failed readiness check and its answer
/// to a query. So one round proves nothing.
const MAX_ROUNDS_UNREADY: u32 = 2;

struct Import {
    site: Site,
    /// The latest command of each client.
    tickets: Vec<Ticket>,
    padding: usize,
}

pub(super) fn run(limits: RequestLimits, random: &mut Rng) {
    let mut site = new_site(limits, random);
    let pids = site.cluster.pids();
    let settings = site.cluster.settings.clone();
    for &pid in &pids {
        let timeouts = if random.u8(..3) == 0 { 0 } else { random.u32(1..60) };
        trace(&site.cluster, format_args!("import: snapshots take {timeouts} timeouts at {pid}"));
        site.cluster.server(pid).snapshot_delay = settings.election_timeouts(timeouts);
    }
    let padding = random.usize(..=space::ballast_bytes(&settings));
    let mut tickets = Vec::new();
    for _ in 0..random.u8(1..=4) {
        tickets.push(site.append(*random.choice(&pids).unwrap(), padding));
    }

    let end = site.cluster.now() + settings.election_timeouts(IMPORT);
    let mut import = Import { site, tickets, padding };
    let mut rounds_unready: BTreeMap<Pid, u32> = BTreeMap::new();
    while import.site.cluster.now() < end {
        let unready = import.find_unready_servers_that_answer();
        rounds_unready.retain(|pid, _| unready.contains(pid));
        for pid in unready {
            let rounds = rounds_unready.entry(pid).or_default();
            *rounds += 1;
            assert!(
                *rounds <= MAX_ROUNDS_UNREADY,
                "server {pid} answers queries, but is not ready: {:#?}",
                import.site.cluster
            );
        }
    }
    overload::end_overload(&mut import.site);
}

/// Returns a cluster with tiny logs, on a quick network.
fn new_site(limits: RequestLimits, random: &mut Rng) -> Site {
    let record = Record::default();
    let file = random_file(random);
    let settings = random_settings(limits, random);
    let mut cluster =
        Cluster::with_file(&file, random.u64(..), settings, Journal::factory(&record));
    cluster.network.delay = Duration::from_micros(100 << random.u8(..6));
    let mut site = Site::new(cluster, Checks::new(Model::new(limits)), record, EPOCH, Pid::new(1));
    await_voters(&mut site.cluster, &Vec::from_iter(listed_voters(&file)));
    site
}

impl Import {
    /// Sends each server a query and a readiness check at the same time. Returns the servers that
    /// answer the query within an election timeout, and fail the check.
    fn find_unready_servers_that_answer(&mut self) -> Vec<Pid> {
        let mut requests = Vec::new();
        for pid in self.site.cluster.pids() {
            let query = self.site.read(pid);
            let check = inquiries::begin(&mut self.site, pid, Question::Ready);
            requests.push((pid, query, check));
        }
        let deadline = self.site.cluster.now() + self.site.cluster.settings.election_timeouts(1);
        while self.site.cluster.now() < deadline {
            self.step();
        }
        requests.retain(|(_, query, _)| self.site.cluster.is_read_ready(*query));

        let mut unready = Vec::new();
        for (pid, _, check) in requests {
            if !self.passes(pid, check) {
                unready.push(pid);
            }
        }
        unready
    }

    /// Continues the import until a readiness check ends, and returns whether it succeeded.
    fn passes(&mut self, pid: Pid, check: InquiryId) -> bool {
        loop {
            if let Some(answer) = self.site.cluster.process(pid).unwrap().answers.get(&check) {
                return answer.verdict.is_ok();
            }
            self.step();
        }
    }

    /// Lets a heartbeat interval pass. Each client whose command has ended sends another one.
    fn step(&mut self) {
        let site = &mut self.site;
        site.cluster.run(site.cluster.settings.heartbeat_interval());
        for ticket in &mut self.tickets {
            if site.cluster.outcome(*ticket).is_some() || site.cluster.refusal(*ticket).is_some() {
                *ticket = site.append(ticket.server, self.padding);
            }
        }
    }
}
