//! The members of a cluster, as its log records them.

mod voter_field;

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::{Config, Pid, PublicKey};
use serde::{Deserialize, Serialize};

pub use self::voter_field::{VoterFieldError, voter_field};
use crate::RequestId;
use crate::id::{ClusterId, Index, MemberId};
use crate::secret::Secret;

/// The members of a cluster, and the servers that its configuration lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub cluster: ClusterId,
    /// Like the id, it stays the same until a restore begins a new cluster.
    pub secret: Secret,
    /// Grows by one with each change.
    pub version: u64,
    /// The lowest `VERSION` of the programs that bootstrapped the cluster.
    pub first_program_version: u32,
    /// No two members share a pid.
    pub members: BTreeMap<MemberId, Member>,
    /// The servers of the last `reconfigure`. The leader makes them the members, step by step.
    pub target: Servers,
    /// Servers of earlier targets. They stay reachable until their removal is committed.
    pub leaving: Servers,
    /// Former members. They are never added again.
    pub removed: BTreeSet<MemberId>,
    /// The keys that servers had before this change dropped some of them. They stay valid until the
    /// next change, which revokes the dropped ones. A later leader may replace this change, and may
    /// then use any of these keys.
    pub former_keys: BTreeMap<Pid, BTreeSet<Key>>,
    /// Keys that a committed change dropped. They are never accepted again.
    pub revoked: BTreeSet<Key>,
    pub origin: Origin,
    /// The cluster was restored, and still waits for a majority of the listed voters to be
    /// promoted. Commands and deadlines wait, since too few disks would store them. Reads wait,
    /// since the others may still run the old cluster.
    pub awaits_voters: bool,
}

/// Where a restored cluster begins. All fields are zero in a bootstrapped cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The index of its first membership. Earlier entries come from the backup.
    pub index: Index,
    /// The difference between `Entry::index` and the index in the log.
    pub offset: u64,
    /// The greatest request id that the restore dropped. The first entry raises the floor of the
    /// ids to it.
    pub request_floor: Option<RequestId>,
}

impl Origin {
    /// Leaves room for every index of a log.
    pub(crate) const MAX_OFFSET: u64 = u64::MAX / 2;

    /// Returns the `Entry::index` of an index in the log. Messages to users name a command by this
    /// number.
    pub(crate) fn entry_index(self, index: Index) -> u64 {
        index.0.saturating_add(self.offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The address of the member in the transport.
    pub pid: Pid,
    pub suffrage: Suffrage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Suffrage {
    /// Counts for elections and commits.
    #[default]
    Voter,
    /// Receives the log, and counts for no quorum.
    Learner,
}

/// A list of servers, as in a configuration file.
pub(crate) type Servers = BTreeMap<Pid, Address>;

/// The url of a server, the keys that it may use, and its listed role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Address {
    pub url: String,
    pub keys: BTreeSet<Key>,
    pub suffrage: Suffrage,
}

/// A public key, as the configuration file writes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Key(pub String);

impl From<&PublicKey> for Key {
    fn from(key: &PublicKey) -> Self {
        Self(key.to_string())
    }
}

/// Returns the servers that a configuration lists.
pub(crate) fn servers_of(config: &Config) -> Result<Servers, VoterFieldError> {
    let mut servers = Servers::new();
    for &pid in config.pids() {
        let Some(url) = config.url(pid) else { continue };
        let keys = config.public_keys(pid).iter().map(Key::from).collect();
        let suffrage = match voter_field(pid, config.info(pid))? {
            Some(true) | None => Suffrage::Voter,
            Some(false) => Suffrage::Learner,
        };
        servers.insert(pid, Address { url: url.to_owned(), keys, suffrage });
    }
    Ok(servers)
}

/// Returns the servers that are not listed as permanent learners, in order.
pub(crate) fn listed_voters(servers: &Servers) -> impl Iterator<Item = Pid> {
    servers.iter().filter(|(_, address)| address.suffrage == Suffrage::Voter).map(|(pid, _)| *pid)
}

impl Membership {
    pub(crate) fn voters(&self) -> impl Iterator<Item = MemberId> + Clone + '_ {
        let voters = self.members.iter().filter(|(_, member)| member.suffrage == Suffrage::Voter);
        voters.map(|(id, _)| *id)
    }

    pub(crate) fn voters_by_pid(&self) -> BTreeMap<Pid, MemberId> {
        self.voters().map(|id| (self.members[&id].pid, id)).collect()
    }

    pub(crate) fn is_voter(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| member.suffrage == Suffrage::Voter)
    }

    /// Returns whether a majority of the voters satisfies the condition.
    pub(crate) fn has_quorum(&self, condition: impl Fn(MemberId) -> bool) -> bool {
        2 * self.voters().filter(|&id| condition(id)).count() > self.voters().count()
    }

    /// Returns the greatest value that a majority of the voters reached.
    pub(crate) fn quorum_value<T: Copy + Default + Ord>(&self, value: impl Fn(MemberId) -> T) -> T {
        let mut values: Vec<T> = self.voters().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(values.len() / 2).copied().unwrap_or_default()
    }

    /// Returns whether `next` adds or removes at most one voter. Then any two quorums of the two
    /// memberships overlap (Ongaro's thesis, §4.1).
    pub(crate) fn is_single_change_to(&self, next: &Self) -> bool {
        let added = next.voters().filter(|&id| !self.is_voter(id)).count();
        let removed = self.voters().filter(|&id| !next.is_voter(id)).count();
        added + removed <= 1
    }

    /// Returns the member with this pid.
    pub(crate) fn member_at(&self, pid: Pid) -> Option<MemberId> {
        self.members.iter().find(|(_, member)| member.pid == pid).map(|(id, _)| *id)
    }

    /// Returns the pids of some members, in order.
    pub(crate) fn pids(&self, ids: impl IntoIterator<Item = MemberId>) -> Vec<Pid> {
        let members = ids.into_iter().filter_map(|id| self.members.get(&id));
        let mut pids: Vec<Pid> = members.map(|member| member.pid).collect();
        pids.sort_unstable();
        pids
    }

    /// Returns the servers of the target, and then the leaving ones.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (Pid, &Address)> {
        self.target.iter().chain(&self.leaving).map(|(pid, address)| (*pid, address))
    }

    pub(crate) fn address(&self, pid: Pid) -> Option<&Address> {
        self.target.get(&pid).or_else(|| self.leaving.get(&pid))
    }

    /// Returns the server that may use a key.
    pub(crate) fn owner(&self, key: &Key) -> Option<Pid> {
        self.addresses().find(|(_, address)| address.keys.contains(key)).map(|(pid, _)| pid)
    }

    /// Returns the servers of the target that are not members.
    pub(crate) fn joining(&self) -> impl Iterator<Item = Pid> {
        self.target.keys().copied().filter(|pid| self.member_at(*pid).is_none())
    }

    /// Returns the listed voters that are not promoted yet.
    pub(crate) fn missing_voters(&self) -> impl Iterator<Item = Pid> {
        listed_voters(&self.target)
            .filter(|pid| self.member_at(*pid).is_none_or(|id| !self.is_voter(id)))
    }

    /// Returns whether at most half of the listed voters are promoted.
    pub(crate) fn lacks_listed_majority(&self) -> bool {
        2 * self.missing_voters().count() >= listed_voters(&self.target).count()
    }

    /// Returns whether the target lists a member with its current role.
    pub(crate) fn has_listed_role(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| {
            self.target.get(&member.pid).is_some_and(|listed| listed.suffrage == member.suffrage)
        })
    }

    /// Returns whether the members are the servers of the target, in their listed roles.
    pub(crate) fn has_reached_target(&self) -> bool {
        self.members.len() == self.target.len()
            && self.members.keys().all(|id| self.has_listed_role(*id))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns servers without keys. The url of each one is its pid.
    pub(crate) fn servers(pids: &[u32]) -> Servers {
        let address = |pid: u32| Address { url: pid.to_string(), ..Address::default() };
        pids.iter().map(|&pid| (Pid::new(pid), address(pid))).collect()
    }

    /// Returns a membership that matches its target. The id of each voter is its pid.
    pub(crate) fn voters(pids: &[u32]) -> Membership {
        let member = |pid| Member { pid: Pid::new(pid), suffrage: Suffrage::Voter };
        let members = pids.iter().map(|&pid| (MemberId(pid.into()), member(pid))).collect();
        Membership { members, target: servers(pids), ..Membership::default() }
    }

    #[test]
    fn a_quorum_is_more_than_half_of_the_voters() {
        for (count, quorum) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let membership = voters(&(1..=count).collect::<Vec<_>>());
            assert!(membership.has_quorum(|id| id.0 <= quorum));
            assert!(!membership.has_quorum(|id| id.0 < quorum));
            assert_eq!(membership.quorum_value(|id| 100 - id.0), 100 - quorum);
        }
    }

    #[test]
    fn learners_do_not_count() {
        let mut membership = voters(&[1, 2, 3, 4]);
        membership.members.get_mut(&MemberId(4)).unwrap().suffrage = Suffrage::Learner;
        assert!(membership.has_quorum(|id| id.0 <= 2));
        assert!(!membership.has_quorum(|id| id.0 >= 3));
    }

    #[test]
    fn a_single_change_replaces_no_voter() {
        let three = voters(&[1, 2, 3]);
        assert!(three.is_single_change_to(&voters(&[1, 2, 3, 4])));
        assert!(three.is_single_change_to(&voters(&[1, 2])));
        assert!(!three.is_single_change_to(&voters(&[1, 2, 4])));
    }
}
