//! Chooses the next step of a membership change. The *target* is the list of servers that the
//! cluster should have, and each step towards it adds, promotes, demotes or removes one server
//! (Ongaro's thesis, §4.1).

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::Pid;

use crate::engine::health::{Availability, Obstacle};
use crate::id::MemberId;
use crate::membership::{Member, Membership, Suffrage};
use crate::status::{Capability, Condition, ConditionKind, list};

/// What the leader knows about the servers when it plans a step.
#[derive(Debug)]
pub(super) struct Survey {
    pub leader: MemberId,
    /// What each member has proved that it can do. The leader tests the members with a recent log
    /// entry, the *canary*. A member has the capability `Write` once it has written the canary, and
    /// `Apply` once it has also applied the canary. Members that have not written the canary, or
    /// that have stopped responding, are missing from the map.
    pub capabilities: BTreeMap<MemberId, Capability>,
    /// The members that have stopped responding, or that did not write the leader's test entry (the
    /// canary) in time. A member that still has time to write the canary is neither in this set nor
    /// in `capabilities`.
    pub unfit: BTreeSet<MemberId>,
    /// The members that have lost data. Either the member's log lacks entries that the member had
    /// acknowledged, or its server has come back with an empty data directory and asks to join as a
    /// new member.
    pub lost: BTreeSet<MemberId>,
    /// The servers that ask to join.
    pub applicants: BTreeMap<Pid, MemberId>,
    pub availability: Availability,
}

impl Survey {
    /// Treats the given members as able to write entries but not to apply them, for example because
    /// their state has diverged. The planner will not promote these members, and will not count on
    /// them when it removes a working voter.
    pub(super) fn distrust(&mut self, members: impl Iterator<Item = MemberId>) {
        for id in members {
            if let Some(capability) = self.capabilities.get_mut(&id) {
                *capability = Capability::Write;
            }
        }
    }

    fn can(&self, id: MemberId, capability: Capability) -> bool {
        self.capabilities.get(&id).is_some_and(|shown| *shown >= capability)
    }
}

/// The reason why the next step must wait.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Waiting {
    /// These servers must start, and ask to join.
    ToJoin(Vec<Pid>),
    /// These learners must write and apply a recent entry of the leader.
    ToCatchUp(Vec<Pid>),
    /// The leader must make these voters permanent learners.
    ForDemotion(Vec<Pid>),
    /// The leader must remove these servers.
    ToLeave(Vec<Pid>),
    /// The step would leave the cluster without a working majority, because these voters have not
    /// written the leader's recent entries.
    ForQuorum(Vec<Pid>),
    /// The step would remove or demote a working voter. That must wait because these other voters,
    /// which would remain, have diverged or have not applied a recent entry.
    ToApply(Vec<Pid>),
    /// The remaining voters reach each other only through these servers, which the step would
    /// remove.
    ForLinks(Vec<Pid>),
    /// After the step, every possible quorum would include one of these servers, which are low on
    /// space.
    ForSpace(Vec<Pid>),
}

impl Waiting {
    pub(super) fn into_condition(self) -> Condition {
        let (before, servers, after) = match self {
            Self::ToJoin(pids) => ("waits for", pids, " to start and join"),
            Self::ToCatchUp(pids) => ("waits for", pids, " to catch up"),
            Self::ForDemotion(pids) => ("waits for the demotion of", pids, ""),
            Self::ToLeave(pids) => ("waits for the removal of", pids, ""),
            Self::ForQuorum(pids) => ("needs", pids, " to keep a majority"),
            Self::ToApply(pids) => {
                ("keeps the working voters until the state machine has caught up on", pids, "")
            }
            Self::ForLinks(pids) => {
                ("keeps", pids, " until the other voters can connect to each other directly")
            }
            Self::ForSpace(pids) => {
                ("waits for free space on", pids, ", since commands would fail after its next step")
            }
        };
        let message = format!("the membership change {before} {}{after}", list(&servers));
        Condition::notice(ConditionKind::MembershipChange, message).about(servers)
    }
}

/// Returns the membership after the next step, or `None` if the target is reached.
pub(super) fn next_step(
    current: &Membership,
    survey: &Survey,
) -> Result<Option<Membership>, Waiting> {
    let Some(next) = choose_step(current, survey)? else { return Ok(None) };
    check_quorums(current, &next, survey)?;
    Ok(Some(next))
}

/// Chooses the most urgent step, in this order:
///
/// 1. Remove members that have lost their data.
/// 2. Remove the members that the target no longer lists, if they do not work or are only learners,
///    unless they are needed as relays.
/// 3. Add new servers as learners, so that they can catch up without affecting the quorum (§4.2.1).
/// 4. Promote the learners that have applied the canary, a recent entry of the leader.
/// 5. Remove the other unlisted members, the leader and the relays last.
///
/// A voter that the target lists as a permanent learner is demoted, at the point in this order
/// where an unlisted member would be removed.
fn choose_step(current: &Membership, survey: &Survey) -> Result<Option<Membership>, Waiting> {
    if let Some(&id) = survey.lost.first() {
        return Ok(Some(without(current, id)));
    }

    let mut surplus: Vec<MemberId> = unlisted(current).chain(to_demote(current)).collect();
    let is_relay = |id| is_needed_as_relay(current, id, survey);
    surplus.sort_by_cached_key(|id| {
        let has_space = survey.availability.has_space(*id);
        (is_relay(*id), *id == survey.leader, has_space, survey.capabilities.get(id))
    });
    let is_useless = |id| (survey.unfit.contains(&id) || !current.is_voter(id)) && !is_relay(id);
    if let Some(&id) = surplus.iter().find(|id| is_useless(**id)) {
        return Ok(Some(demote_or_remove(current, id)));
    }

    if let Some((&pid, &id)) =
        current.joining().find_map(|pid| survey.applicants.get_key_value(&pid))
    {
        let learner = Member { pid, suffrage: Suffrage::Learner };
        return Ok(Some(with(current, id, learner)));
    }

    // Promote a learner as soon as it applies entries (`Capability::Apply`). Requiring that it can
    // serve clients (`Capability::Serve`) would deadlock a cluster that was restored from a backup,
    // because no server there can serve clients until enough learners have been promoted.
    let caught_up = to_promote(current).filter(|id| survey.can(*id, Capability::Apply));
    if let Some(id) = caught_up.min_by_key(|id| !survey.availability.has_space(*id)) {
        let voter = Member { suffrage: Suffrage::Voter, ..current.members[&id] };
        return Ok(Some(with(current, id, voter)));
    }

    match waiting(current) {
        Some(Waiting::ForDemotion(_) | Waiting::ToLeave(_)) | None => {
            Ok(surplus.first().map(|id| demote_or_remove(current, *id)))
        }
        Some(waiting) => Err(waiting),
    }
}

/// Checks that the cluster can commit a step, and works after it.
fn check_quorums(current: &Membership, next: &Membership, survey: &Survey) -> Result<(), Waiting> {
    let writes = |id| survey.can(id, Capability::Write);
    if !current.has_quorum(writes) || !next.has_quorum(writes) {
        let behind = current.voters().filter(|id| !writes(*id));
        return Err(Waiting::ForQuorum(current.pids(behind)));
    }

    let is_promoted = |id| !current.is_voter(id) && next.is_voter(id);
    // Check that the cluster will still have a connected quorum with enough free space after a
    // promotion. Skip this check if the cluster was restored from a backup and is still waiting for
    // its voters. That cluster accepts no commands until the promotions are done, so no command
    // could free the space that the check would wait for.
    if next.voters().any(is_promoted) && !current.awaits_voters {
        return match check_availability(next, survey, |_| true) {
            Err(Obstacle::LowOnSpace(voters)) => Err(Waiting::ForSpace(voters)),
            // After the promotion, no quorum of the voters would be connected. The learner has
            // received a recent entry, so it was reachable a moment ago, and must have lost its
            // connection since. Report that the change is waiting for the learner to catch up.
            Err(_) => Err(Waiting::ToCatchUp(current.pids(to_promote(current)))),
            Ok(()) => Ok(()),
        };
    }
    let is_demoted = |id| current.is_voter(id) && !next.is_voter(id);
    let mut members = current.members.keys().copied();
    match members.find(|&id| is_demoted(id) || next.removed.contains(&id)) {
        Some(taken) => check_removal(taken, current, next, survey),
        None => Ok(()),
    }
}

/// Checks that the cluster keeps working after the member `taken` is removed or demoted.
fn check_removal(
    taken: MemberId,
    current: &Membership,
    next: &Membership,
    survey: &Survey,
) -> Result<(), Waiting> {
    // Always allow the removal of a member that has lost its data, even if other servers need it to
    // relay their packets. The server cannot rejoin under its new member id until its old member id
    // has been removed.
    if survey.lost.contains(&taken) {
        return Ok(());
    }
    if is_needed_as_relay(current, taken, survey) {
        return Err(Waiting::ForLinks(current.pids([taken])));
    }
    // An unfit member (one that is silent or does not write entries) does not help to commit
    // anything, and the check above has shown that it is not needed as a relay. Removing it cannot
    // make the cluster worse, so skip the health checks below. Otherwise a slow state machine on
    // another server could block the removal.
    if survey.unfit.contains(&taken) {
        return Ok(());
    }
    let needed = if current.is_voter(taken) { Capability::Apply } else { Capability::Write };
    let is_capable = |id| survey.can(id, needed);
    check_availability(next, survey, is_capable).map_err(|obstacle| match obstacle {
        Obstacle::Unhealthy => {
            Waiting::ToApply(next.pids(next.voters().filter(|id| !is_capable(*id))))
        }
        Obstacle::Disconnected => Waiting::ForLinks(current.pids([taken])),
        Obstacle::LowOnSpace(voters) => Waiting::ForSpace(voters),
    })
}

/// Returns whether the other voters depend on the member `id` to relay their packets, so that no
/// quorum of them would be connected after its removal. This can be true even for a member that
/// cannot write entries, because a server whose disk hangs still relays packets.
fn is_needed_as_relay(current: &Membership, id: MemberId, survey: &Survey) -> bool {
    let writes = |id| survey.can(id, Capability::Write);
    let next = demote_or_remove(current, id);
    let is_disconnected = |present: &Membership| {
        let present = present.members.keys().copied().collect();
        let verdict = survey.availability.check(&next.voters_by_pid(), &present, writes);
        verdict == Err(Obstacle::Disconnected)
    };
    is_disconnected(&next) && !is_disconnected(current)
}

fn check_availability(
    next: &Membership,
    survey: &Survey,
    works: impl Fn(MemberId) -> bool,
) -> Result<(), Obstacle> {
    let present = next.members.keys().copied().collect();
    survey.availability.check(&next.voters_by_pid(), &present, works)
}

/// Returns what a membership change is waiting for, such as a server that has yet to join. The
/// answer is derived only from the differences between the members and the target, and ignores the
/// health of the servers.
pub(super) fn waiting(current: &Membership) -> Option<Waiting> {
    let any = |pids: Vec<Pid>| (!pids.is_empty()).then_some(pids);
    (any(current.joining().collect()).map(Waiting::ToJoin))
        .or_else(|| any(current.pids(to_promote(current))).map(Waiting::ToCatchUp))
        .or_else(|| any(current.pids(to_demote(current))).map(Waiting::ForDemotion))
        .or_else(|| any(current.leaving.keys().copied().collect()).map(Waiting::ToLeave))
}

/// Returns the learners that the target lists as voters.
fn to_promote(current: &Membership) -> impl Iterator<Item = MemberId> {
    in_other_role(current).filter(|id| !current.is_voter(*id))
}

/// Returns the voters that the target lists as permanent learners.
fn to_demote(current: &Membership) -> impl Iterator<Item = MemberId> {
    in_other_role(current).filter(|id| current.is_voter(*id))
}

fn in_other_role(current: &Membership) -> impl Iterator<Item = MemberId> {
    let listed = current.target.keys().filter_map(|pid| current.member_at(*pid));
    listed.filter(|id| !current.has_listed_role(*id))
}

/// Returns the members that the target does not list.
fn unlisted(current: &Membership) -> impl Iterator<Item = MemberId> {
    current.leaving.keys().filter_map(|pid| current.member_at(*pid))
}

fn demote_or_remove(current: &Membership, id: MemberId) -> Membership {
    let pid = current.members[&id].pid;
    if current.target.contains_key(&pid) {
        with(current, id, Member { pid, suffrage: Suffrage::Learner })
    } else {
        without(current, id)
    }
}

fn with(current: &Membership, id: MemberId, member: Member) -> Membership {
    let mut next = Membership { version: current.version.wrapping_add(1), ..current.clone() };
    next.members.insert(id, member);
    next
}

fn without(current: &Membership, id: MemberId) -> Membership {
    let mut next = Membership { version: current.version.wrapping_add(1), ..current.clone() };
    next.members.remove(&id);
    next.removed.insert(id);
    next
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::membership::target::with_target;
    use crate::engine::tests::pids;
    use crate::membership::tests::{servers, voters};

    fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    /// Returns the view of leader 1, while server 4 asks to join. The fit members applied the
    /// canary.
    fn survey(fit: &[u64], unfit: &[u64]) -> Survey {
        Survey {
            leader: MemberId(1),
            capabilities: fit.iter().map(|id| (MemberId(*id), Capability::Apply)).collect(),
            unfit: ids(unfit),
            lost: ids(&[]),
            applicants: [(Pid::new(4), MemberId(4))].into(),
            availability: Availability::default(),
        }
    }

    /// Returns a view in which some of the fit members only wrote the canary.
    fn survey_with_writers(fit: &[u64], writers: &[u64], unfit: &[u64]) -> Survey {
        let mut survey = survey(fit, unfit);
        for id in ids(writers) {
            survey.capabilities.insert(id, Capability::Write);
        }
        survey
    }

    fn three_towards(target: &[u32]) -> Membership {
        with_target(&voters(&[1, 2, 3]), servers(target))
    }

    /// Takes all possible steps. Returns the members after each one, with learners in parentheses,
    /// and the obstacle.
    fn plan(mut current: Membership, mut survey: Survey) -> (String, Option<Waiting>) {
        let mut steps = Vec::new();
        while let Ok(Some(next)) = next_step(&current, &survey) {
            assert!(steps.len() < 10 && next.version == current.version + 1);
            let name = |id: &MemberId| {
                if next.is_voter(*id) { id.0.to_string() } else { format!("({})", id.0) }
            };
            steps.push(next.members.keys().map(name).collect::<String>());
            survey.lost.retain(|id| !next.removed.contains(id));
            current = next;
        }
        (steps.join(" "), next_step(&current, &survey).err())
    }

    #[test]
    fn doubtful_servers_are_removed_first_and_the_leader_last() {
        let steps = plan(three_towards(&[4]), survey(&[1, 2, 4], &[]));
        assert_eq!(steps, ("123(4) 1234 124 14 4".into(), None));
    }

    #[test]
    fn a_lost_member_is_replaced_under_its_pid() {
        let applicants = [(Pid::new(3), MemberId(9))].into();
        let survey = Survey { lost: ids(&[3]), applicants, ..survey(&[1, 2, 9], &[]) };
        assert_eq!(plan(voters(&[1, 2, 3]), survey), ("12 12(9) 129".into(), None));
    }

    #[test]
    fn fit_voters_stay_until_their_successors_vote() {
        let steps = |target| plan(three_towards(target), survey(&[1, 2, 3], &[]));
        assert_eq!(steps(&[1, 2, 5]), (String::new(), Some(Waiting::ToJoin(pids(&[5])))));
        assert_eq!(steps(&[1, 2, 4]), ("123(4)".into(), Some(Waiting::ToCatchUp(pids(&[4])))));
    }

    #[test]
    fn a_learner_that_only_writes_is_not_promoted() {
        let steps = plan(three_towards(&[1, 2, 4]), survey_with_writers(&[1, 2, 3], &[4], &[]));
        assert_eq!(steps, ("123(4)".into(), Some(Waiting::ToCatchUp(pids(&[4])))));
    }

    #[test]
    fn a_learner_that_has_lost_its_relay_is_not_promoted() {
        let current = with_target(&voters(&[1]), servers(&[1, 4]));
        let mut survey = survey(&[1, 4], &[]);
        survey.availability.broken_links.insert((MemberId(1), MemberId(4)));
        assert_eq!(plan(current, survey), ("1(4)".into(), Some(Waiting::ToCatchUp(pids(&[4])))));
    }

    #[test]
    fn a_slow_state_machine_blocks_only_the_removal_of_a_working_voter() {
        let working = plan(three_towards(&[1, 2]), survey_with_writers(&[1, 3], &[2], &[]));
        assert_eq!(working, (String::new(), Some(Waiting::ToApply(pids(&[2])))));
        let silent = plan(three_towards(&[1, 2]), survey_with_writers(&[], &[1, 2], &[3]));
        assert_eq!(silent, ("12".into(), None));
    }

    #[test]
    fn a_voter_that_only_writes_is_removed_before_one_that_applies() {
        let steps = plan(three_towards(&[1]), survey_with_writers(&[1, 2], &[3], &[]));
        assert_eq!(steps, ("12 1".into(), None));
    }

    #[test]
    fn an_unlisted_learner_is_removed_at_once() {
        let learner = Member { pid: Pid::new(3), suffrage: Suffrage::Learner };
        let current = with(&three_towards(&[1, 2, 5]), MemberId(3), learner);
        assert_eq!(plan(current, survey(&[1, 2, 3], &[])).0, "12");
    }

    #[test]
    fn a_fit_voter_is_demoted_after_the_promotions_and_an_unfit_one_before() {
        let mut current = three_towards(&[1, 2, 3, 4]);
        current.target.get_mut(&Pid::new(3)).unwrap().suffrage = Suffrage::Learner;
        assert_eq!(plan(current.clone(), survey(&[1, 2, 3, 4], &[])).0, "123(4) 1234 12(3)4");
        assert_eq!(plan(current, survey(&[1, 2, 4], &[3])).0, "12(3) 12(3)(4) 12(3)4");
    }

    #[test]
    fn the_only_relay_is_removed_last_or_not_at_all() {
        let through_server_3 = || {
            let mut survey = survey(&[1, 2, 3], &[]);
            survey.availability.broken_links.insert((MemberId(1), MemberId(2)));
            survey
        };
        let waits = (String::new(), Some(Waiting::ForLinks(pids(&[3]))));
        assert_eq!(plan(three_towards(&[1, 2]), through_server_3()), waits);
        assert_eq!(plan(three_towards(&[2]), through_server_3()), ("23 2".into(), None));

        let learner = Member { pid: Pid::new(3), suffrage: Suffrage::Learner };
        let with_learner = with(&three_towards(&[1, 2]), MemberId(3), learner);
        assert_eq!(plan(with_learner, through_server_3()), waits);

        let mut hanging = through_server_3();
        hanging.capabilities.remove(&MemberId(3));
        hanging.unfit = ids(&[3]);
        assert_eq!(plan(three_towards(&[1, 2]), hanging), waits);

        let wiped = Survey { lost: ids(&[3]), ..through_server_3() };
        assert_eq!(plan(three_towards(&[1, 2]), wiped), ("12".into(), None));
    }

    #[test]
    fn no_step_leaves_the_voters_with_free_space_in_a_minority() {
        let with_full_disks = |full| {
            let mut survey = survey(&[1, 2, 3, 4], &[]);
            survey.availability.low_on_space = ids(full);
            survey
        };
        let waits = ("123(4)".into(), Some(Waiting::ForSpace(pids(&[3, 4]))));
        assert_eq!(plan(three_towards(&[2, 3, 4]), with_full_disks(&[3, 4])), waits);
        assert_eq!(plan(three_towards(&[1]), with_full_disks(&[3])), ("12 1".into(), None));
    }

    #[test]
    fn a_step_needs_a_fit_quorum_before_and_after_it() {
        let waits = (String::new(), Some(Waiting::ForQuorum(pids(&[2]))));
        assert_eq!(plan(three_towards(&[1, 2]), survey(&[1, 3], &[2])), waits);
        assert_eq!(plan(with_target(&voters(&[1, 2]), servers(&[1])), survey(&[1], &[2])), waits);
    }
}
