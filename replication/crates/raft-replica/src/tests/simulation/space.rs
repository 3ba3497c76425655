//! Lets the state grow until all servers lack space, because their disks are full or their
//! snapshots fail.

use super::faults::change_machine;
use super::*;
use crate::testing::cluster::Ticket;
use crate::tests::journal::{Command, Flaw};

/// How many commands of ballast fit into the reserve of one member.
const COMMANDS_PER_RESERVE: usize = 4;

/// Checks that the cluster refuses commands in time, that a deletion passes, and that normal work
/// resumes.
pub(super) fn fill_all_disks(site: &mut Site, random: &mut Rng) {
    let membership = site.membership().unwrap();
    let settings = site.cluster.settings.clone();
    // In production, the reserve covers the commands in flight.
    let in_flight = (2 * settings.raft.max_inflight_bytes).max(2_048);
    if settings.reserve_bytes_per_member < in_flight {
        return;
    }
    let members: Vec<Pid> = membership.target.keys().copied().collect();
    let used = members.iter().map(|pid| site.cluster.disk(*pid).used_space()).max().unwrap();
    let reserve = settings.reserve_bytes(&membership);
    let size = 3 * used + reserve * random.usize(4..8);
    let fails_snapshots = random.u8(..3) == 0;
    trace(
        &site.cluster,
        format_args!(
            "operator: limits all disks to {size} bytes; fails snapshots instead: {fails_snapshots}"
        ),
    );
    site.checks.borrow_mut().outcomes.may_lack_space.extend(&members);
    for &pid in &members {
        if fails_snapshots {
            change_machine(&site.cluster, pid, |content| content.flaw.set(Flaw::Unwritable));
        } else {
            site.cluster.disk(pid).limit_space(Some(size));
        }
    }

    let ballast = ballast_bytes(&settings);
    let is_refused = (0..1_000).any(|_| {
        if !fails_snapshots {
            limit_enlarged_disks(&site.cluster, &members, size);
        }
        let ticket = add_ballast(site, &members, ballast, random);
        site.cluster.refusal(ticket).is_some()
    });
    assert!(is_refused, "the cluster refuses nothing");
    for &pid in &members {
        if random.u8(..3) == 0 {
            site.cluster.cut_power(pid);
        }
        site.cluster.supervise(pid);
    }

    let is_deleted = (0..3).any(|_| drop_ballast(site, &members, random));
    assert!(is_deleted, "no deletion passes");
    if fails_snapshots {
        for &pid in &members {
            relieve(&mut site.cluster, pid);
        }
    }
    await_recovery(site, |_| Ok(()));
    for pid in members {
        site.cluster.repair_disk(pid);
    }
}

/// Returns the size of the commands that fill the disks.
pub(super) fn ballast_bytes(settings: &Settings) -> usize {
    settings.reserve_bytes_per_member / COMMANDS_PER_RESERVE
}

/// Leaves a finite amount of free space on the disks that the operator enlarged, so that they fill
/// up again.
fn limit_enlarged_disks(cluster: &Journals, members: &[Pid], free_bytes: usize) {
    for disk in members.iter().map(|pid| cluster.disk(*pid)) {
        if !disk.has_space_limit() {
            disk.limit_space(Some(disk.used_space() + free_bytes));
        }
    }
}

/// Helps the followers that a deletion cannot reach, because they used up the reserve of their logs
/// while a quorum had space.
pub(super) fn relieve_exhausted_followers(cluster: &mut Journals) {
    for pid in cluster.pids() {
        let drops_entries = cluster.process(pid).is_some_and(|it| it.parts.engine.drops_entries());
        if drops_entries && cluster.status(pid).unwrap().has(ConditionKind::LogFull) {
            relieve(cluster, pid);
        }
    }
}

fn relieve(cluster: &mut Journals, pid: Pid) {
    cluster.repair_disk(pid);
    change_machine(cluster, pid, |content| content.flaw.set(Flaw::None));
}

/// Proposes a burst at one server, and waits for its last command.
fn add_ballast(site: &mut Site, members: &[Pid], bytes: usize, random: &mut Rng) -> Ticket {
    let server = random.choice(members).copied().unwrap();
    site.cluster.supervise(server);
    for _ in 0..random.u8(..8) {
        site.submit(server, Command::AddBallast(vec![0; bytes].into()));
    }
    let ticket = site.append(server, 0);
    await_end(site, ticket);
    ticket
}

/// Returns whether the deletion completed. It does not if its process ends.
fn drop_ballast(site: &mut Site, members: &[Pid], random: &mut Rng) -> bool {
    let server = random.choice(members).copied().unwrap();
    site.cluster.supervise(server);
    let ticket = site.submit(server, Command::DropBallast);
    await_end(site, ticket);
    site.cluster.outcome(ticket).is_some()
}

fn await_end(site: &mut Site, ticket: Ticket) {
    site.cluster.wait(ticket);
    // The operator may need two visits. The first brings a leader back, and only then can a
    // transfer fail for lack of space.
    for _ in 0..2 {
        if !is_waiting(&site.cluster, ticket) {
            break;
        }
        // After a power cut, a server may have started with a file whose urls are as wrong as those
        // in the log.
        recovery::correct_files(site);
        relieve_exhausted_followers(&mut site.cluster);
        site.cluster.wait(ticket);
    }
    let cluster = &site.cluster;
    assert!(!is_waiting(cluster, ticket), "a command waits for space: {cluster:#?}");
}

fn is_waiting(cluster: &Journals, ticket: Ticket) -> bool {
    let has_ended = cluster.outcome(ticket).is_some() || cluster.refusal(ticket).is_some();
    // A shutdown that began during the faults may have ended only now.
    !has_ended && cluster.can_answer(ticket)
}
