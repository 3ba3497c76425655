//! After a "yes" of `can_stop`, the server stops, and the cluster must work as before.

use std::collections::BTreeSet;

use super::promises::expect;
use super::test_requests::TestRequests;
use super::*;
use crate::engine::Question;
use crate::status::Severity;
use crate::testing::server::DISK_DELAY;

/// The conditions that affect a single server. A lasting fault may show only after the stop, and
/// `can_stop` promises nothing in that case.
const OWN_TROUBLES: [ConditionKind; 10] = [
    ConditionKind::DiskAlmostFull,
    ConditionKind::LogFull,
    ConditionKind::DiskStalled,
    ConditionKind::WriteFailed,
    ConditionKind::Corruption,
    ConditionKind::Diverged,
    ConditionKind::ApplyStalled,
    ConditionKind::ApplyLagging,
    ConditionKind::SnapshotOverdue,
    ConditionKind::SnapshotFailed,
];

/// The facts on which a "yes" rests, apart from the links, which do not change meanwhile.
#[derive(PartialEq)]
struct Situation {
    membership_version: Option<u64>,
    /// The other running servers, with the start numbers of their processes.
    processes: BTreeSet<(Pid, u64)>,
    troubles: BTreeSet<(Pid, ConditionKind, Severity)>,
}

pub(super) fn stop_if_allowed(site: &mut Site, faults: &mut Faults, random: &mut Rng) {
    let cluster = &mut site.cluster;
    let running: Vec<Pid> = cluster.running().collect();
    let Some(&victim) = random.choice(&running) else { return };
    cluster.network.unreliability = 0.0;
    for &pid in &running {
        // With equally slow disks, an election can take longer than a promise may.
        let server = cluster.server(pid);
        if server.disk_delay < Duration::from_secs(10) {
            server.disk_delay = DISK_DELAY;
        }
    }
    // Random partitions rarely leave a single relay.
    if random.u8(..3) == 0 {
        for &from in running.iter().filter(|pid| **pid != victim) {
            for &to in running.iter().filter(|pid| **pid != victim && random.bool()) {
                cluster.cut(from, to);
            }
        }
    }
    if random.u8(..4) == 0 {
        faults.crowd_disk(site, running[random.usize(..running.len())]);
    }
    // The transport needs two election timeouts to notice a broken link.
    site.cluster.run(site.cluster.settings.election_timeouts(4));

    let before = Situation::without(victim, site);
    let were_commands_accepted = accepts_command(site, victim);
    let answer = inquiries::ask(site, victim, Question::CanStop);
    let is_allowed = answer.is_some_and(|answer| answer.verdict.is_ok());
    if !is_allowed || !were_commands_accepted || Situation::without(victim, site) != before {
        return;
    }
    // The last command may have used up the space. A shortage that a quorum shares does not forbid
    // a stop.
    if site.cluster.status(victim).is_some_and(|status| status.has(ConditionKind::NoSpace)) {
        return;
    }

    trace(&site.cluster, format_args!("operator: stops {victim}, which can stop"));
    site.cluster.shutdown(victim);
    let mut requests = TestRequests::default();
    let premise = |site: &Site| Situation::without(victim, site) == before;
    expect(site, "the cluster must survive an allowed stop", premise, |site| {
        site.cluster.process(victim).is_none()
            && before.processes.iter().any(|(pid, _)| requests.has_answered(site, *pid))
    });
}

fn accepts_command(site: &mut Site, server: Pid) -> bool {
    if site.cluster.process(server).is_none() {
        return false;
    }
    let ticket = site.append(server, 0);
    let cluster = &mut site.cluster;
    let has_ended = |it: &Journals| it.outcome(ticket).is_some() || it.refusal(ticket).is_some();
    cluster.run_until(cluster.settings.election_timeouts(2), has_ended);
    cluster.outcome(ticket).is_some()
}

impl Situation {
    fn without(victim: Pid, site: &Site) -> Self {
        let cluster = &site.cluster;
        let mut processes = BTreeSet::new();
        let mut troubles = BTreeSet::new();
        for pid in cluster.running().filter(|pid| *pid != victim) {
            processes.insert((pid, cluster.servers[&pid].starts));
            for condition in cluster.status(pid).unwrap().conditions {
                if OWN_TROUBLES.contains(&condition.kind) {
                    troubles.insert((pid, condition.kind, condition.severity));
                }
            }
        }
        let membership_version = site.membership().map(|membership| membership.version);
        Self { membership_version, processes, troubles }
    }
}
