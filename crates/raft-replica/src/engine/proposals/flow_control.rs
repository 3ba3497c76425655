//! Keeps a fast leader from leaving the state machines of the majority behind.
//!
//! A commit needs only the disks of a majority, and a client gets its response as soon as its own server has applied the
//! command. So if the leader applies twice as fast as the others, an import through the leader leaves them further behind
//! every second. Their logs fill up, and after a failover nobody can answer until the backlog is gone.
//!
//! The leader therefore *holds* commands while a majority of all voters lags: it appends only one command for every two
//! that this majority applies, so the backlog shrinks while clients still get answers. These rules keep a hold from
//! doing harm:
//!
//! - A voter counts only while it is reachable and advances. Waiting for one that is down, blocked by a query, or loading
//!   a snapshot would stop a cluster that works without it.
//! - Only commands wait. Reads, sessions, deadlines and membership changes do not.
//! - The commands of all servers wait in one queue, in the order of their arrival. If the leader dropped them instead, its
//!   own clients would always be quicker than a retransmission.
//! - The leader appends an empty entry now and then. All servers thus see that the cluster still commits, and none of
//!   them reports `no_progress`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::consensus::Raft;
use crate::engine::packet::{PeerIdentity, ProposedCommands};
use crate::engine::routing::Router;
use crate::engine::settings::Settings;
use crate::entry::{CommandBatch, ENTRY_OVERHEAD};
use crate::id::{Index, MemberId};
use crate::membership::Membership;

/// How far a voter may be behind the leader before it lags, in election timeouts. This is well below the lag at which
/// the voter would report a problem.
const MAX_LAG: u32 = 4;

/// During a hold, the majority must apply this many commands for each new one.
const APPLIED_PER_APPENDED: u64 = 2;

#[derive(Debug)]
pub(in crate::engine) struct FlowControl {
    settings: Settings,
    /// The time since the start of the process.
    now: Duration,
    /// This server's own progress, about once per heartbeat. Only the first mark can be older than [`MAX_LAG`].
    own: VecDeque<Mark>,
    others: BTreeMap<MemberId, MemberProgress>,
    hold: Option<Hold>,
    queue: VecDeque<HeldCommands>,
    queued_bytes: usize,
    /// When the queue last caused an entry.
    quiet_since: Duration,
}

#[derive(Debug)]
struct Mark {
    progress: Index,
    at: Duration,
}

#[derive(Debug)]
struct MemberProgress {
    /// The greatest index that the member reported. A member that restarts and replays its log stays below it, and so
    /// does not count as advancing.
    furthest: Index,
    advanced_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The progress of the fastest voter in the lagging majority.
    pace: Index,
    /// The next commands may leave the queue once the pace has reached this index.
    release_at: Index,
}

/// A proposal that waits at the leader.
#[derive(Debug)]
pub(in crate::engine) struct HeldCommands {
    /// The server that sent it, or `None` for the leader itself.
    pub from: Option<PeerIdentity>,
    pub commands: ProposedCommands,
}

impl FlowControl {
    pub(in crate::engine) fn new(settings: Settings) -> Self {
        Self {
            settings,
            now: Duration::ZERO,
            own: VecDeque::new(),
            others: BTreeMap::new(),
            hold: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            quiet_since: Duration::ZERO,
        }
    }

    /// Lets time pass. `progress` is the last command that this server's state machine completed.
    pub(in crate::engine) fn tick(&mut self, elapsed: Duration, progress: Index) {
        self.now += elapsed;
        let interval = self.settings.heartbeat_interval();
        if self.own.back().is_none_or(|mark| self.now - mark.at >= interval) {
            self.own.push_back(Mark { progress, at: self.now });
        }
        while self.own.get(1).is_some_and(|mark| self.is_old(mark)) {
            self.own.pop_front();
        }
    }

    fn is_old(&self, mark: &Mark) -> bool {
        self.now - mark.at >= self.settings.election_timeouts(MAX_LAG)
    }

    /// Records the progress in a packet, whatever the health of its sender is. A lagging voter is often unhealthy.
    pub(in crate::engine) fn handle_progress(&mut self, from: MemberId, index: Index, raft: &Raft) {
        match self.others.get_mut(&from) {
            Some(member) if index > member.furthest => {
                member.furthest = index;
                member.advanced_at = Some(self.now);
            }
            Some(_) => {}
            None => {
                self.others.insert(from, MemberProgress { furthest: index, advanced_at: None });
                self.others.retain(|id, _| raft.log().membership().members.contains_key(id));
            }
        }
    }

    /// Begins, continues or ends a hold.
    pub(in crate::engine) fn update(&mut self, raft: &Raft, router: &Router) {
        if !raft.is_leader() {
            // The proposers send their commands to the next leader.
            self.queue.clear();
            self.queued_bytes = 0;
            self.hold = None;
            return;
        }
        let pace = self.pace_of_lagging_majority(raft.log().membership(), router);
        self.hold = pace.map(|pace| {
            let release_at = self.hold.map_or(pace, |hold| hold.release_at);
            Hold { pace, release_at }
        });
    }

    /// Returns the lowest index that a majority of the voters has not passed, if a majority lags.
    fn pace_of_lagging_majority(&self, membership: &Membership, router: &Router) -> Option<Index> {
        let expected = self.own.front().filter(|mark| self.is_old(mark))?.progress;
        let progress_if_lagging = |id: MemberId| {
            let member = self.others.get(&id)?;
            let is_advancing = self.now - member.advanced_at? < self.settings.peer_timeout();
            let lags = member.furthest < expected && is_advancing && router.reaches_member(id);
            lags.then_some(member.furthest)
        };
        let mut lagging: Vec<Index> = membership.voters().filter_map(progress_if_lagging).collect();
        lagging.sort_unstable();
        lagging.get(membership.voters().count() / 2).copied()
    }

    /// Returns whether new commands must wait. After a hold, they must not overtake those that are still in the queue.
    pub(in crate::engine) fn is_holding(&self) -> bool {
        self.hold.is_some() || !self.queue.is_empty()
    }

    /// Adds commands to the queue. It has room for the window of each member, and any further proposal counts as lost.
    pub(in crate::engine) fn push(&mut self, held: HeldCommands, membership: &Membership) {
        if self.queued_bytes >= self.settings.reserve_bytes(membership) {
            return;
        }
        self.queued_bytes += held.size();
        self.queue.push_back(held);
    }

    /// Returns the next commands that may be appended. [`handle_appended`](Self::handle_appended) must follow.
    pub(in crate::engine) fn poll_commands(&mut self) -> Option<HeldCommands> {
        if self.hold.is_some_and(|hold| hold.pace < hold.release_at) {
            return None;
        }
        let held = self.queue.pop_front()?;
        self.queued_bytes -= held.size();
        Some(held)
    }

    /// Records how many of the released commands were new to the log.
    pub(in crate::engine) fn handle_appended(&mut self, commands: u64) {
        if commands > 0 {
            self.postpone(commands * APPLIED_PER_APPENDED);
        }
    }

    /// Returns whether the leader must append an empty entry, to show that the cluster works although commands wait.
    pub(in crate::engine) fn poll_empty_entry(&mut self) -> bool {
        let is_quiet = self.now - self.quiet_since >= self.settings.election_timeouts(1);
        if self.queue.is_empty() || !is_quiet {
            return false;
        }
        // Applying this entry takes no time, so it must not earn the release of a command.
        self.postpone(1);
        true
    }

    fn postpone(&mut self, indexes: u64) {
        self.quiet_since = self.now;
        if let Some(hold) = &mut self.hold {
            hold.release_at = hold.release_at + indexes;
        }
    }
}

impl HeldCommands {
    /// Returns about how many bytes the proposal takes. A probe has no commands, but takes memory too.
    fn size(&self) -> usize {
        let bytes: usize = self.commands.commands.iter().map(CommandBatch::size).sum();
        bytes.max(ENTRY_OVERHEAD)
    }
}

#[cfg(test)]
impl FlowControl {
    pub(in crate::engine) fn check_invariants(&self, raft: &Raft) {
        let bytes: usize = self.queue.iter().map(HeldCommands::size).sum();
        assert_eq!(self.queued_bytes, bytes, "the held commands are miscounted");
        assert!(raft.is_leader() || !self.is_holding(), "a follower holds commands");
    }
}
