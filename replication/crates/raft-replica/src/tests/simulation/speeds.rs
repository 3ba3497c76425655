//! An import through a machine that is faster than the others, followed by a failover.
//!
//! This scenario creates a cluster of its own, because the tiny logs of the others would bound any
//! backlog by themselves.

use super::restores::await_voters;
use super::*;
use crate::testing::Ticket;

/// For how many election timeouts the import runs.
const IMPORT: u32 = 120;

/// How many election timeouts may pass between the loss of a server and the first answer. That
/// covers an election with a split vote, the lag that flow control allows, and the commands that
/// the clients have in flight.
const FAILOVER: u32 = 20;

pub(super) fn run(limits: RequestLimits, random: &mut Rng) {
    let mut site = new_site(limits, random);
    let pids = site.cluster.pids();
    await_voters(&mut site.cluster, &pids);
    let fast = *random.choice(&pids).unwrap();
    let timeout = site.cluster.settings.election_timeouts(1);
    let fast_delay = timeout / random.u32(15..40);
    for &pid in &pids {
        let factor = if pid == fast { 1.0 } else { 1.5 + 1.5 * random.f64() };
        site.cluster.server(pid).command_delay = fast_delay.mul_f64(factor);
    }

    let mut clients = vec![fast; random.usize(1..4)];
    for _ in 0..random.u8(..3) {
        clients.extend(random.choice(&pids));
    }
    import(&mut site, &clients);
    for &pid in &pids {
        let raised = site.cluster.raised(pid, ConditionKind::NoProgress);
        assert_eq!(raised.first(), None, "server {pid} takes a hold for a problem");
    }

    let victim = if random.u8(..4) == 0 { *random.choice(&pids).unwrap() } else { fast };
    site.cluster.kill(victim);
    let survivors: Vec<Pid> = site.cluster.running().collect();
    let tickets: Vec<Ticket> = survivors.into_iter().map(|pid| site.append(pid, 0)).collect();
    let has_answer = |it: &Journals| tickets.iter().any(|ticket| it.outcome(*ticket).is_some());
    let is_in_time = site.cluster.run_until(timeout * FAILOVER, has_answer);
    assert!(is_in_time, "the failover takes too long: {:#?}", site.cluster);
}

/// Returns three to five voters with ample logs, on a quick network.
fn new_site(limits: RequestLimits, random: &mut Rng) -> Site {
    let record = Record::default();
    let tiny = random_settings(limits, random);
    let usual = Settings::default();
    let settings = Settings {
        snapshot_after_bytes: usual.snapshot_after_bytes,
        trailing_bytes: usual.trailing_bytes,
        ..tiny
    };
    let file = file((1..=random.u32(3..=5)).map(Pid::new));
    let mut cluster =
        Cluster::with_file(&file, random.u64(..), settings, Journal::factory(&record));
    cluster.network.delay = Duration::from_micros(100 << random.u8(..6));
    Site::new(cluster, Checks::new(Model::new(limits)), record, EPOCH, Pid::new(1))
}

/// Lets clients send one command after the other, each at its server.
fn import(site: &mut Site, clients: &[Pid]) {
    let settings = site.cluster.settings.clone();
    let end = site.cluster.now() + settings.election_timeouts(IMPORT);
    let mut tickets: Vec<Ticket> = clients.iter().map(|pid| site.append(*pid, 0)).collect();
    while site.cluster.now() < end {
        let has_answer = |it: &Journals| tickets.iter().any(|ticket| it.outcome(*ticket).is_some());
        let is_working = site.cluster.run_until(settings.election_timeouts(FAILOVER), has_answer);
        assert!(is_working, "an import stops: {:#?}", site.cluster);
        for ticket in &mut tickets {
            if site.cluster.outcome(*ticket).is_some() {
                *ticket = site.append(ticket.server, 0);
            }
        }
    }
}
