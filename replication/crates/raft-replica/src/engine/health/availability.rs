//! Decides whether the cluster would keep working without certain servers: would a quorum still be
//! connected, and would it accept the commands that the cluster accepts now? `can_stop`, the
//! failure tolerance and the removal of a member all depend on this answer.
//!
//! Counting healthy voters is not enough. For example, if the link between servers 2 and 3 is
//! broken, server 1 relays their packets, so stopping server 1 stops the cluster. And if the disk
//! of server 3 is almost full, commands fail as soon as server 1 or 2 stops.

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::Pid;

use crate::id::MemberId;

/// Limits the work of [`Availability::failure_tolerance`], which tries every way in which one
/// member can fail, then every way in which two can fail, and so on. The search stops when a round
/// has more combinations than this limit. The limit is enough for a cluster of nine, where there
/// are 126 ways to choose four failed members.
const MAX_COMBINATIONS: usize = 128;

pub(in crate::engine) type Voters = BTreeMap<Pid, MemberId>;

/// Describes which links in a cluster are broken, and which members are low on space. Either can
/// reduce the number of failures that the cluster survives, even if every server is healthy. The
/// default value describes a cluster in which all links work and all members have enough space.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Availability {
    /// The broken links. A pair `(a, b)` means that member `a` has reported that it is not directly
    /// connected to member `b`.
    pub broken_links: BTreeSet<(MemberId, MemberId)>,
    /// The members whose `FreeSpace` level is worse than the level that a quorum of the voters
    /// reaches. The comparison is relative so that a cluster-wide shortage does not block a rolling
    /// restart: if all servers are equally low on space, this set is empty.
    pub low_on_space: BTreeSet<MemberId>,
}

/// The reason why a cluster would stop working, or would begin to refuse commands, if it lost
/// certain servers.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::engine) enum Obstacle {
    /// Fewer than a quorum of the voters would work.
    Unhealthy,
    /// Enough voters would work, but they could not reach each other.
    Disconnected,
    /// Every possible quorum would include one of these voters, which are low on space, so commands
    /// would be refused.
    LowOnSpace(Vec<Pid>),
}

impl Availability {
    /// Checks that a cluster with these voters would work if only the `present` members were
    /// running.
    ///
    /// `voters` determines the size of the quorum. To test stopping a voter, leave it out of
    /// `present` only. To test removing a voter, leave it out of `voters` as well. `works` says
    /// whether a present voter counts towards the quorum. Any present member can relay packets,
    /// even a learner or a member for which `works` is false.
    pub(in crate::engine) fn check(
        &self,
        voters: &Voters,
        present: &BTreeSet<MemberId>,
        works: impl Fn(MemberId) -> bool,
    ) -> Result<(), Obstacle> {
        let has_working_quorum = |group: &BTreeSet<MemberId>| {
            surplus(voters, |id| group.contains(&id) && works(id)).is_some()
        };
        if !has_working_quorum(present) {
            return Err(Obstacle::Unhealthy);
        }
        let groups = self.connected_groups(present);
        let group = groups.into_iter().find(has_working_quorum).ok_or(Obstacle::Disconnected)?;
        if surplus(voters, |id| group.contains(&id) && works(id) && self.has_space(id)).is_none() {
            let low = voters.iter().filter(|(_, id)| !self.has_space(**id));
            return Err(Obstacle::LowOnSpace(low.map(|(pid, _)| *pid).collect()));
        }
        Ok(())
    }

    /// Returns the greatest number of present members that can fail, in any combination, without
    /// stopping the cluster. Returns `None` if the cluster has no working quorum even now.
    ///
    /// In a large cluster with broken links, the result can be too low, because the search is
    /// bounded.
    pub(in crate::engine) fn failure_tolerance(
        &self,
        voters: &Voters,
        present: &BTreeSet<MemberId>,
        works: impl Fn(MemberId) -> bool,
    ) -> Option<usize> {
        let works = |id| present.contains(&id) && works(id);
        surplus(voters, works)?;
        let upper_bound = surplus(voters, |id| works(id) && self.has_space(id)).unwrap_or(0);
        let is_present_voter =
            |id| present.contains(id) && voters.values().any(|voter| voter == id);
        let needs_relays = self
            .broken_links
            .iter()
            .any(|(one, other)| is_present_voter(one) && is_present_voter(other));
        if !needs_relays {
            return Some(upper_bound);
        }

        let mut survivors = BTreeSet::from([present.clone()]);
        for tolerance in 0..upper_bound {
            survivors = survivors.iter().flat_map(without_each_one).collect();
            let is_tolerated = survivors.len() <= MAX_COMBINATIONS
                && survivors.iter().all(|rest| self.check(voters, rest, works).is_ok());
            if !is_tolerated {
                return Some(tolerance);
            }
        }
        Some(upper_bound)
    }

    pub(in crate::engine) fn has_space(&self, id: MemberId) -> bool {
        !self.low_on_space.contains(&id)
    }

    /// Splits `members` into connected components. The members of one component reach each other,
    /// either directly or through other members of that component.
    fn connected_groups(&self, members: &BTreeSet<MemberId>) -> Vec<BTreeSet<MemberId>> {
        let mut groups: Vec<BTreeSet<MemberId>> = Vec::new();
        for &member in members {
            let is_linked =
                |group: &BTreeSet<_>| group.iter().any(|other| self.are_linked(member, *other));
            let (linked, separate): (Vec<_>, _) = groups.into_iter().partition(is_linked);
            let mut merged: BTreeSet<MemberId> = linked.into_iter().flatten().collect();
            merged.insert(member);
            groups = separate;
            groups.push(merged);
        }
        groups
    }

    fn are_linked(&self, one: MemberId, other: MemberId) -> bool {
        !self.broken_links.contains(&(one, other)) && !self.broken_links.contains(&(other, one))
    }
}

/// Returns by how much the number of voters that satisfy `condition` exceeds a quorum. For example,
/// if four of five voters satisfy it, the quorum is three and the result is 1. Returns `None` if
/// fewer than a quorum satisfy it.
pub(in crate::engine) fn surplus(
    voters: &Voters,
    condition: impl Fn(MemberId) -> bool,
) -> Option<usize> {
    let count = voters.values().filter(|id| condition(**id)).count();
    count.checked_sub(voters.len() / 2 + 1)
}

fn without_each_one(members: &BTreeSet<MemberId>) -> impl Iterator<Item = BTreeSet<MemberId>> {
    members.iter().map(|failed| members.iter().copied().filter(|id| id != failed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: impl IntoIterator<Item = u64>) -> BTreeSet<MemberId> {
        ids.into_iter().map(MemberId).collect()
    }

    fn voters(count: u32) -> Voters {
        (1..=count).map(|pid| (Pid::new(pid), MemberId(pid.into()))).collect()
    }

    fn with_broken_links(links: &[(u64, u64)]) -> Availability {
        let links = links.iter().map(|&(one, other)| (MemberId(one), MemberId(other)));
        Availability { broken_links: links.collect(), ..Availability::default() }
    }

    #[test]
    fn voters_without_a_direct_link_need_a_relay_which_may_be_a_learner() {
        let cluster = with_broken_links(&[(2, 3)]);
        let check = |present| cluster.check(&voters(3), &present, |_| true);
        assert_eq!(check(members([2, 3])), Err(Obstacle::Disconnected));
        assert_eq!(check(members([2, 3, 4])), Ok(()));
        assert_eq!(check(members([1, 3])), Ok(()));
    }

    #[test]
    fn the_failure_tolerance_is_that_of_the_worst_combination() {
        let tolerance = |links| {
            with_broken_links(links).failure_tolerance(&voters(5), &members(1..=5), |_| true)
        };
        assert_eq!(tolerance(&[]), Some(2));
        assert_eq!(tolerance(&[(4, 5)]), Some(2), "any third server relays for them");
        assert_eq!(tolerance(&[(3, 5), (4, 5)]), Some(1), "servers 3, 4 and 5 are not connected");
        assert_eq!(
            tolerance(&[(2, 4), (2, 5), (3, 4), (3, 5)]),
            Some(0),
            "server 1 joins two pairs"
        );
    }

    #[test]
    fn a_voter_that_is_low_on_space_lowers_the_failure_tolerance() {
        let cluster = Availability { low_on_space: members([3]), ..Availability::default() };
        assert_eq!(cluster.failure_tolerance(&voters(3), &members(1..=3), |_| true), Some(0));
        let verdict = cluster.check(&voters(3), &members([2, 3]), |_| true);
        assert_eq!(verdict, Err(Obstacle::LowOnSpace(vec![Pid::new(3)])));
    }
}
