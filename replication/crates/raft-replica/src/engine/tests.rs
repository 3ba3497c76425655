//! Fixtures for the tests of the engine's parts. The id of each member is its pid.

pub(crate) mod audit;
mod turns;

use std::time::Duration;

use raft_cluster::Pid;

use super::packet::PeerIdentity;
use super::space::Work;
use super::{Engine, Settings, Setup};
use crate::consensus::{Attempt, Body, Config, Log, Message, Raft};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{Index, LogId, MemberId, Term};
use crate::membership::tests::voters;
use crate::membership::{Address, Key, Membership, Servers};
use crate::secret::Secret;
use crate::timestamp::Timestamp;

pub(super) const INSTANT: Duration = Duration::from_nanos(1);

impl Engine {
    /// Returns whether the log is too full even for the entries of a leader.
    pub(crate) fn drops_entries(&self) -> bool {
        !self.has_space_for(Work::Replication)
    }

    /// Returns whether the server could lead well. Its packets do not show that while it drains its
    /// clients.
    pub(crate) fn is_fit(&self) -> bool {
        self.fitness().is_fit()
    }
}

pub(super) fn election_timeouts(count: u32) -> Duration {
    Settings::default().election_timeouts(count)
}

pub(super) fn pids(pids: &[u32]) -> Vec<Pid> {
    pids.iter().copied().map(Pid::new).collect()
}

pub(super) fn peer(pid: u32, member: u64) -> PeerIdentity {
    PeerIdentity { pid: Pid::new(pid), member: MemberId(member) }
}

pub(super) fn setup(pid: u32, listed: Servers) -> Setup {
    let pid = Pid::new(pid);
    let settings = Settings::default();
    Setup {
        pid,
        key: None,
        version: 0,
        listed,
        is_join_only: false,
        leader_priority: 0,
        settings,
        seed: 0,
        new_secret: Secret::simulated(0),
    }
}

/// Returns one key for each letter.
pub(super) fn keys<C: FromIterator<Key>>(letters: &str) -> C {
    letters.chars().map(|letter| Key(letter.into())).collect()
}

/// Returns the servers 1, 2, … with these keys.
pub(crate) fn keyed(letters: &[&str]) -> Servers {
    let address = |pid: u32, letters| Address {
        url: pid.to_string(),
        keys: keys(letters),
        ..Address::default()
    };
    (1..).zip(letters).map(|(pid, letters)| (Pid::new(pid), address(pid, letters))).collect()
}

/// Returns the servers 1, 2, … with one character as the url of each.
pub(crate) fn at(urls: &str) -> Servers {
    let address = |url: char| Address { url: url.into(), ..Address::default() };
    (1..).map(Pid::new).zip(urls.chars().map(address)).collect()
}

/// Returns a membership with these servers as its voters.
pub(super) fn reached(target: Servers) -> Membership {
    let pids: Vec<u32> = target.keys().map(|pid| pid.as_u32()).collect();
    Membership { target, ..voters(&pids) }
}

/// Returns member 1 with this log.
pub(super) fn follower(log: Log) -> Raft {
    Raft::new(MemberId(1), Config::default(), HardState::default(), log, 0)
}

/// Returns member 1 after it committed the first entry of another leader.
pub(super) fn follower_of(leader: MemberId, membership: Membership) -> Raft {
    let id = LogId { term: Term(1), index: Index(1) };
    let payload = Payload::Membership(membership.into());
    let body = Body::AppendEntries {
        attempt: Attempt(0),
        previous: LogId::default(),
        entries: vec![LogEntry { id, time: Timestamp(0), payload }],
        commit: id.index,
    };
    let mut raft = follower(Log::default());
    raft.handle_message(leader, Message { term: id.term, body });
    raft
}

/// Returns member 1 after it bootstrapped a cluster.
pub(super) fn leader(membership: Membership) -> Raft {
    let mut raft = follower(Log::default());
    raft.bootstrap(membership, Timestamp(0));
    flush(&mut raft);
    raft
}

/// Completes the pending write, and drops the messages.
pub(super) fn flush(raft: &mut Raft) {
    if let Some(write) = raft.poll_output().write {
        raft.handle_written(write.number);
    }
}
