//! The members of a cluster, as its log has them.

use std::collections::BTreeMap;
use std::fmt;

use raft_cluster::{Config, Pid};

/// A random number that identifies a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClusterId(pub u64);

/// A random number that identifies a data folder. A server that lost its folder gets another one, so
/// it cannot vote in the name of the server that had acknowledged entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DiskId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Membership {
    pub cluster: ClusterId,
    pub members: BTreeMap<Pid, Member>,
    /// Where the members and the servers of the target are found.
    pub addresses: BTreeMap<Pid, Address>,
    pub target: Target,
}

/// Where a server is found, and how it proves its identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub url: String,
    pub public_keys: Vec<String>,
}

impl Address {
    /// Returns what a configuration says about a server.
    pub(crate) fn of(config: &Config, pid: Pid) -> Self {
        let public_keys = config.public_keys(pid).iter().map(ToString::to_string).collect();
        Self { url: config.url(pid).unwrap_or_default().to_owned(), public_keys }
    }

    /// Returns whether a server with this address must have replaced the one with the other.
    pub(crate) fn replaces(&self, other: &Self) -> bool {
        self.url == other.url || self.public_keys.iter().any(|key| other.public_keys.contains(key))
    }
}

/// The servers that the cluster shall consist of. The leader works towards it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    /// A random number. The target of the founder has 0.
    pub id: u64,
    /// The pids, in order.
    pub servers: Vec<Pid>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub disk: DiskId,
    pub kind: MemberKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MemberKind {
    /// Counts for elections and commits.
    Voter,
    /// Receives the log, and does not count.
    Learner,
}

impl Membership {
    /// Returns the pids of the voters.
    pub(crate) fn voters(&self) -> impl Iterator<Item = Pid> + Clone + '_ {
        let voters = self.members.iter().filter(|(_, member)| member.kind == MemberKind::Voter);
        voters.map(|(pid, _)| *pid)
    }

    pub(crate) fn is_voter(&self, pid: Pid) -> bool {
        self.members.get(&pid).is_some_and(|member| member.kind == MemberKind::Voter)
    }

    /// Returns how many voters are a majority.
    pub(crate) fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns the greatest value that a majority of the voters has reached.
    pub(crate) fn reached_by_majority(&self, value: impl Fn(Pid) -> u64) -> u64 {
        let mut values: Vec<u64> = self.voters().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(self.majority() - 1).copied().unwrap_or(0)
    }

    /// Returns whether a majority of the voters satisfies the condition.
    pub(crate) fn has_majority(&self, condition: impl Fn(Pid) -> bool) -> bool {
        self.voters().filter(|&pid| condition(pid)).count() >= self.majority()
    }

    /// Returns whether `next` adds or removes at most one voter. Then each majority of one shares a
    /// server with each majority of the other.
    pub(crate) fn is_one_step_to(&self, next: &Self) -> bool {
        let added = next.voters().filter(|&pid| !self.is_voter(pid)).count();
        let removed = self.voters().filter(|&pid| !next.is_voter(pid)).count();
        added + removed <= 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(pids: &[u32]) -> Membership {
        let member = Member { disk: DiskId(1), kind: MemberKind::Voter };
        let members = pids.iter().map(|&pid| (Pid::new(pid), member)).collect();
        Membership { cluster: ClusterId(1), members, ..Membership::default() }
    }

    #[test]
    fn a_majority_is_more_than_half_of_the_voters() {
        let majorities = [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)];
        for (servers, majority) in majorities {
            assert_eq!(voters(&(1..=servers).collect::<Vec<_>>()).majority(), majority);
        }
    }

    #[test]
    fn a_value_is_reached_when_a_majority_has_it() {
        let five = voters(&[1, 2, 3, 4, 5]);
        let values = [0, 9, 2, 7, 4, 5];
        assert_eq!(five.reached_by_majority(|pid| values[pid.as_u32() as usize]), 5);
    }

    #[test]
    fn learners_do_not_count() {
        let mut membership = voters(&[1, 2, 3]);
        membership
            .members
            .insert(Pid::new(4), Member { disk: DiskId(4), kind: MemberKind::Learner });
        assert_eq!(membership.majority(), 2);
        assert!(!membership.has_majority(|pid| pid == Pid::new(1) || pid == Pid::new(4)));
    }

    #[test]
    fn one_step_changes_one_voter() {
        let three = voters(&[1, 2, 3]);
        assert!(three.is_one_step_to(&voters(&[1, 2, 3, 4])));
        assert!(three.is_one_step_to(&voters(&[1, 2])));
        assert!(!three.is_one_step_to(&voters(&[1, 2, 4])), "replaces a voter in one step");
    }
}
