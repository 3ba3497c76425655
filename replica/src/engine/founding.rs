//! How a cluster begins, and how a server without one finds its place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::message::Sender;
use crate::engine::packet::Greeting;
use crate::membership::{ClusterId, DiskId, Member, MemberKind, Membership, Target};
use crate::rules::Rule;

/// How often a newcomer greets the other servers.
const INTERVAL: Duration = Duration::from_millis(100);

/// The state of a server with an empty data folder.
///
/// The listed server with the lowest pid founds the cluster, once all listed servers have greeted it
/// with the same list.
#[derive(Clone, Debug)]
pub(crate) struct Newcomer {
    me: Sender,
    /// The servers in the configuration, in order.
    listed: Vec<Pid>,
    /// The other newcomers, with their lists.
    met: BTreeMap<Pid, (DiskId, Vec<Pid>)>,
    /// The servers that belong to a cluster.
    members: BTreeSet<Pid>,
    next_greeting: Duration,
}

impl Newcomer {
    pub(crate) fn new(me: Sender, mut listed: Vec<Pid>) -> Self {
        listed.sort_unstable();
        let (met, members) = (BTreeMap::new(), BTreeSet::new());
        Self { me, listed, met, members, next_greeting: Duration::ZERO }
    }

    pub(crate) fn receive(&mut self, from: Sender, greeting: Greeting) {
        match greeting {
            Greeting::Newcomer { listed } => {
                self.met.insert(from.pid, (from.disk, listed));
            }
            Greeting::Member | Greeting::Returning => {
                self.members.insert(from.pid);
            }
        }
    }

    pub(crate) fn advance(&mut self, elapsed: Duration) {
        self.next_greeting = self.next_greeting.saturating_sub(elapsed);
    }

    /// Returns a greeting for the other listed servers, if one is due.
    pub(crate) fn greeting(&mut self) -> Option<(Greeting, Vec<Pid>)> {
        if !self.next_greeting.is_zero() {
            return None;
        }
        self.next_greeting = INTERVAL;
        let others = self.listed.iter().copied().filter(|&pid| pid != self.me.pid).collect();
        Some((Greeting::Newcomer { listed: self.listed.clone() }, others))
    }

    /// Returns the members of the new cluster, if this server must found it now.
    pub(crate) fn found(&self, cluster: ClusterId) -> Option<Membership> {
        let agrees = |pid: &Pid| {
            *pid == self.me.pid
                || Rule::FoundTogether.is_off()
                || self.met.get(pid).is_some_and(|(_, listed)| *listed == self.listed)
        };
        let is_founder = self.listed.first() == Some(&self.me.pid);
        if !is_founder || !self.members.is_empty() || !self.listed.iter().all(agrees) {
            return None;
        }
        let disk = |pid: &Pid| self.met.get(pid).map_or(self.me.disk, |(disk, _)| *disk);
        let member = |pid: &Pid| (*pid, Member { disk: disk(pid), kind: MemberKind::Voter });
        let members = self.listed.iter().map(member).collect();
        let target = Target { id: 0, servers: self.listed.clone() };
        Some(Membership { cluster, members, target, ..Membership::default() })
    }

    /// Returns the listed servers that have not answered.
    pub(crate) fn missing(&self) -> Vec<Pid> {
        let is_missing = |pid: &Pid| {
            *pid != self.me.pid && !self.met.contains_key(pid) && !self.members.contains(pid)
        };
        self.listed.iter().copied().filter(is_missing).collect()
    }

    /// Returns the newcomers whose configuration lists other servers.
    pub(crate) fn disagreeing(&self) -> Vec<Pid> {
        let other_lists = self.met.iter().filter(|(_, (_, listed))| *listed != self.listed);
        other_lists.map(|(pid, _)| *pid).collect()
    }
}
