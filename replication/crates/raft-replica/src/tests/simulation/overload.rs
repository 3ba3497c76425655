//! Slow commands, queries and snapshots in an otherwise sound cluster.
//!
//! The random faults cause such delays too, but rarely in a cluster that is sound enough for these
//! checks.

use super::leadership::has_fit_voter;
use super::promises::expect;
use super::*;
use crate::engine::Question;

/// A server that is ready may have just been overtaken, or have lost its leader, so one round
/// proves nothing.
const MAX_ROUNDS_WITHOUT_READY_SERVER: u32 = 3;

/// Checks that a cluster which works through a backlog has a ready server.
pub(super) fn slow_down_commands(site: &mut Site, random: &mut Rng) {
    let members = members(site);
    let timeouts = random.choice([0.3, 1.0, 5.0]).unwrap();
    let delay = site.cluster.settings.election_timeouts(1).mul_f64(timeouts);
    let victims = one_or_all(&members, random);
    trace(&site.cluster, format_args!("overload: commands take {delay:?} at {victims:?}"));
    for &pid in &victims {
        site.cluster.server(pid).command_delay = delay.mul_f64(0.8 + 0.4 * random.f64());
    }
    let server = *random.choice(&members).unwrap();
    if site.cluster.process(server).is_some() {
        for _ in 0..(40.0 / timeouts) as u32 {
            site.append(server, 0);
        }
    }

    let mut failed_rounds = 0;
    let end = site.cluster.now() + site.cluster.settings.election_timeouts(40);
    while site.cluster.now() < end {
        site.cluster.run(site.cluster.settings.election_timeouts(1));
        if has_ready_server(site, &members) || !confirms_reads(&site.cluster) {
            failed_rounds = 0;
        } else {
            failed_rounds += 1;
        }
        let cluster = &site.cluster;
        assert!(failed_rounds < MAX_ROUNDS_WITHOUT_READY_SERVER, "none is ready: {cluster:#?}");
    }
    end_overload(site);
}

/// Blocks the leader, and perhaps all others. `Handovers` fails if it then keeps leading beside a
/// healthy voter.
pub(super) fn block_leader(site: &mut Site, random: &mut Rng) {
    let Some(leader) = site.cluster.leader() else { return };
    let members = members(site);
    let victims = if random.u8(..4) == 0 { members.clone() } else { vec![leader] };
    trace(&site.cluster, format_args!("overload: a query blocks {victims:?}"));
    for &pid in &victims {
        site.cluster.server(pid).blocked_until = Duration::MAX;
    }
    site.append(leader, 0);
    let has_work = |site: &Site| {
        let process = site.cluster.process(leader);
        process.is_some_and(|it| it.applied < it.parts.engine.raft().commit())
    };
    site.cluster.run(site.cluster.settings.election_timeouts(1));
    expect(site, "a blocked server must report a problem", has_work, |site| {
        site.cluster.problem(leader).is_some()
    });
    while site.cluster.leader() == Some(leader)
        && health::is_blocked(&site.cluster.status(leader).unwrap())
        && has_fit_voter(&site.cluster, leader)
    {
        site.cluster.run(site.cluster.settings.election_timeouts(1));
    }
    end_overload(site);
}

/// Checks that a wiped server rejoins while the next snapshot always begins as soon as one ends.
pub(super) fn wipe_during_snapshots(site: &mut Site, random: &mut Rng) {
    let members = members(site);
    let wiped = *random.choice(&members).unwrap();
    if !site.can_lose(wiped) {
        return;
    }
    let delay = site.cluster.settings.election_timeouts(random.u32(2..20));
    let victims = one_or_all(&members, random);
    trace(&site.cluster, format_args!("overload: snapshots take {delay:?} at {victims:?}"));
    for &pid in &victims {
        site.cluster.server(pid).snapshot_delay = delay;
    }
    let file = site.with_real_urls(site.membership().unwrap().target.clone());
    site.wipe(wiped);
    site.restart_with(wiped, &file);

    // The operator's last calls may still change the target, or stop a server.
    let premise = |site: &Site| {
        let all_run = members.iter().all(|pid| site.cluster.process(*pid).is_some());
        all_run && site.membership().unwrap().target.keys().eq(&members)
    };
    expect(site, "a wiped server must rejoin", premise, |site| {
        for &pid in victims.iter().filter(|pid| **pid != wiped) {
            site.cluster.request_snapshot(pid);
        }
        let id = site.cluster.raft(wiped).unwrap().id();
        let has_state = site.cluster.process(wiped).unwrap().applied > Index::ZERO;
        has_state && site.membership().unwrap().has_listed_role(id)
    });
    end_overload(site);
}

fn members(site: &Site) -> Vec<Pid> {
    site.membership().unwrap().target.keys().copied().collect()
}

fn one_or_all(members: &[Pid], random: &mut Rng) -> Vec<Pid> {
    if random.bool() { members.to_vec() } else { vec![*random.choice(members).unwrap()] }
}

fn has_ready_server(site: &mut Site, members: &[Pid]) -> bool {
    let mut answers = members.iter().filter_map(|pid| inquiries::ask(site, *pid, Question::Ready));
    answers.any(|answer| answer.verdict.is_ok())
}

/// Returns whether there is a leader that has committed an entry of its term. Until then, no server
/// can answer a query. That can take long if the backlog has filled the logs of the other voters.
fn confirms_reads(cluster: &Journals) -> bool {
    cluster.leader().is_some_and(|leader| cluster.raft(leader).unwrap().is_caught_up())
}

pub(super) fn end_overload(site: &mut Site) {
    for server in site.cluster.servers.values_mut() {
        server.command_delay = Duration::ZERO;
        server.blocked_until = Duration::ZERO;
        server.snapshot_delay = Duration::ZERO;
    }
    await_recovery(site, |_| Ok(()));
}
