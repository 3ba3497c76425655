//! Slows down new commands when the state machines of a majority cannot keep up with that of the
//! fastest voter.
//!
//! An entry is committed once a majority has written it to disk, and a client gets its response
//! once its own server has applied the entry. Neither step waits for the state machines of the
//! other servers. So if one voter applies commands twice as fast as the others, a bulk import
//! through that voter leaves the others further behind every second. Their logs fill up, and after
//! a failover, the new leader cannot respond to clients until it has applied its backlog.
//!
//! While a majority of the voters lags, the leader therefore puts new commands into a queue. This
//! state is called a *hold*. During a hold, the leader appends only one command for every two that
//! the lagging majority applies, so the backlog shrinks while clients still get responses. These
//! rules keep a hold from doing harm:
//!
//! - A voter counts as lagging only while it is reachable and makes progress. Waiting for a voter
//!   that is down, blocked by a query, loading a snapshot or replaying its log would stop a cluster
//!   that works without that voter.
//! - Reads, sessions and membership changes do not wait.
//! - While a deadline is due, any entry with a new time makes all servers run `on_deadline`, which
//!   can take longer than many commands. The leader then releases commands in bursts, so that they
//!   share one call. Otherwise those calls alone could keep the majority from catching up.
//! - The commands of all servers wait in one queue, in the order of their arrival. If the leader
//!   dropped commands instead, the other servers would have to retransmit theirs, and the leader's
//!   own clients would always get in first.
//! - While commands wait, the leader appends an empty entry from time to time. That shows all
//!   servers that the cluster still commits entries, so none of them reports the problem
//!   `no_progress`. That entry repeats the time of its predecessor, so it triggers no deadline.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::consensus::Raft;
use crate::engine::packet::{PeerIdentity, ProposedCommands};
use crate::engine::routing::Router;
use crate::engine::settings::Settings;
use crate::entry::{CommandBatch, ENTRY_OVERHEAD};
use crate::id::{Index, MemberId};
use crate::membership::Membership;

/// A voter counts as lagging if it has not yet applied an entry that the fastest voter applied this
/// many election timeouts ago. The value is well below the lag at which a voter reports a problem,
/// so the leader slows down before that happens.
const MAX_LAG: u32 = 4;

/// While the leader holds commands back, the lagging majority must apply this many commands for
/// each new command that the leader appends.
const APPLIED_PER_APPENDED: u64 = 2;

#[derive(Debug)]
pub(in crate::engine) struct FlowControl {
    settings: Settings,
    /// The time since the start of the process.
    now: Duration,
    /// Recent samples of how far the fastest voter has applied the log, oldest first, taken about
    /// once per heartbeat interval. Old samples are dropped so that the first one shows where the
    /// fastest voter was about [`MAX_LAG`] election timeouts ago. A voter that has not got that far
    /// yet is lagging.
    marks: VecDeque<Mark>,
    /// How far each member has applied the log, including this server.
    members: BTreeMap<MemberId, MemberProgress>,
    /// The end of the log when this process started. Other members may have applied that far
    /// before, although this process has never heard so, and may merely be replaying those entries.
    replay_end: Index,
    hold: Option<Hold>,
    /// When a hold last let a deadline through.
    deadline_passed_at: Duration,
    queue: VecDeque<HeldCommands>,
    queued_bytes: usize,
    /// The time at which the leader last appended either a command from the queue, or an empty
    /// entry to show that it is still committing. The next empty entry is due one election timeout
    /// after this time.
    quiet_since: Duration,
}

#[derive(Debug)]
struct Mark {
    progress: Index,
    at: Duration,
}

#[derive(Debug)]
struct MemberProgress {
    /// The highest index that the member has ever reported as applied. Only an increase of this
    /// index counts as progress, so a member that has restarted makes no progress while it replays
    /// entries that it had applied before.
    furthest: Index,
    advanced_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The applied index of the lagging majority. For example, if three of five voters lag and have
    /// applied up to 10, 20 and 30, the pace is 30.
    pace: Index,
    /// The next commands may leave the queue once `pace` has reached this index.
    release_at: Index,
}

/// A proposal that the leader holds back until the lagging voters have made enough progress.
#[derive(Debug)]
pub(in crate::engine) struct HeldCommands {
    /// The server that sent it, or `None` for the leader itself.
    pub from: Option<PeerIdentity>,
    pub commands: ProposedCommands,
}

impl FlowControl {
    pub(in crate::engine) fn new(settings: Settings, raft: &Raft) -> Self {
        Self {
            settings,
            now: Duration::ZERO,
            marks: VecDeque::new(),
            members: BTreeMap::new(),
            replay_end: raft.log().last().index,
            hold: None,
            deadline_passed_at: Duration::ZERO,
            queue: VecDeque::new(),
            queued_bytes: 0,
            quiet_since: Duration::ZERO,
        }
    }

    /// Advances the time by `elapsed`, and samples the progress of the fastest voter. `progress` is
    /// the last command that this server's own state machine completed.
    pub(in crate::engine) fn tick(&mut self, elapsed: Duration, progress: Index, raft: &Raft) {
        self.now += elapsed;
        self.handle_progress(raft.id(), progress, raft);
        let interval = self.settings.heartbeat_interval();
        if self.marks.back().is_none_or(|mark| self.now - mark.at >= interval) {
            self.marks.push_back(Mark { progress: self.fastest_progress(raft), at: self.now });
        }
        while self.marks.get(1).is_some_and(|mark| self.is_old(mark)) {
            self.marks.pop_front();
        }
    }

    /// Returns how far the fastest voter has applied the log. The result is capped at the commit
    /// index, so that a false report cannot make the leader wait for entries that do not exist.
    fn fastest_progress(&self, raft: &Raft) -> Index {
        let voters = raft.log().membership().voters().filter_map(|id| self.members.get(&id));
        let furthest = voters.map(|voter| voter.furthest).max();
        furthest.unwrap_or(Index::ZERO).min(raft.commit())
    }

    fn is_old(&self, mark: &Mark) -> bool {
        self.now - mark.at >= self.settings.election_timeouts(MAX_LAG)
    }

    /// Records how far a member has applied the log, according to its latest packet. The progress
    /// of unhealthy members is recorded too. Lagging is a common reason for being unhealthy, so
    /// ignoring them would hide the very members that the leader should wait for.
    pub(in crate::engine) fn handle_progress(&mut self, from: MemberId, index: Index, raft: &Raft) {
        match self.members.get_mut(&from) {
            Some(member) if index > member.furthest => {
                member.furthest = index;
                if index > self.replay_end {
                    member.advanced_at = Some(self.now);
                }
            }
            Some(_) => {}
            None => {
                self.members.insert(from, MemberProgress { furthest: index, advanced_at: None });
                self.members.retain(|id, _| raft.log().membership().members.contains_key(id));
            }
        }
    }

    /// Decides whether the leader must hold commands back, which it does while a majority of the
    /// voters lags.
    pub(in crate::engine) fn update(&mut self, raft: &Raft, router: &Router) {
        if !raft.is_leader() {
            // This server is not the leader, so drop any commands that it queued while it was. That
            // is safe because their proposers will retransmit them to the next leader.
            self.queue.clear();
            self.queued_bytes = 0;
            self.hold = None;
            return;
        }
        let pace = self.pace_of_lagging_majority(raft.log().membership(), router);
        self.hold = pace.map(|pace| match self.hold {
            Some(hold) => hold.with_pace(pace),
            None => Hold { pace, release_at: pace },
        });
    }

    /// Returns how far the slowest majority of the voters has applied the log, or `None` unless a
    /// majority is lagging. The result is the highest applied index within that majority. For
    /// example, if three of five voters lag and have applied up to 10, 20 and 30, the result is 30.
    fn pace_of_lagging_majority(&self, membership: &Membership, router: &Router) -> Option<Index> {
        let expected = self.marks.front().filter(|mark| self.is_old(mark))?.progress;
        let progress_if_lagging = |id: MemberId| {
            let member = self.members.get(&id)?;
            let is_advancing = self.now - member.advanced_at? < self.settings.peer_timeout();
            let lags = member.furthest < expected && is_advancing && router.reaches_member(id);
            lags.then_some(member.furthest)
        };
        let mut lagging: Vec<Index> = membership.voters().filter_map(progress_if_lagging).collect();
        lagging.sort_unstable();
        lagging.get(membership.voters().count() / 2).copied()
    }

    /// Returns whether new commands must go through the queue. That is the case while a majority
    /// lags, and afterwards until the queue is empty, so that new commands do not overtake queued
    /// ones.
    pub(in crate::engine) fn is_holding(&self) -> bool {
        self.hold.is_some() || !self.queue.is_empty()
    }

    /// Adds commands to the queue, or drops them if the queue is full. Dropping is rare, because
    /// the queue is large enough for all the commands that the members may have in flight. It is
    /// also safe, because the proposer retransmits the commands as if their packet had been lost.
    pub(in crate::engine) fn push(&mut self, held: HeldCommands, membership: &Membership) {
        if self.queued_bytes >= self.settings.reserve_bytes(membership) {
            return;
        }
        self.queued_bytes += held.size();
        self.queue.push_back(held);
    }

    /// Returns whether the leader may append entries now, although they trigger a deadline. During
    /// a hold, it may do so once in [`MAX_LAG`] election timeouts.
    pub(in crate::engine) fn admit_deadline(&mut self) -> bool {
        let pause = self.settings.election_timeouts(MAX_LAG);
        if self.hold.is_some() && self.now - self.deadline_passed_at < pause {
            return false;
        }
        self.deadline_passed_at = self.now;
        true
    }

    /// Takes the next commands from the queue, if they may be appended now. The caller must append
    /// them, and then call [`handle_appended`](Self::handle_appended).
    pub(in crate::engine) fn poll_commands(&mut self) -> Option<HeldCommands> {
        if self.hold.is_some_and(|hold| hold.pace < hold.release_at) {
            return None;
        }
        let held = self.queue.pop_front()?;
        self.queued_bytes -= held.size();
        Some(held)
    }

    /// Records how many of the commands from `poll_commands` were appended, not counting
    /// duplicates. The lagging voters must apply `APPLIED_PER_APPENDED` times as many before the
    /// queue releases further commands.
    pub(in crate::engine) fn handle_appended(&mut self, commands: u64) {
        if commands == 0 {
            return;
        }
        self.quiet_since = self.now;
        if let Some(hold) = &mut self.hold {
            hold.release_at = hold.release_at + commands * APPLIED_PER_APPENDED;
        }
    }

    /// Returns whether the leader must append an empty entry now. While commands wait in the queue,
    /// an occasional empty entry shows the other servers that the cluster can still commit, so that
    /// they do not report a stall.
    pub(in crate::engine) fn poll_empty_entry(&mut self) -> bool {
        let is_quiet = self.now - self.quiet_since >= self.settings.election_timeouts(1);
        if self.queue.is_empty() || !is_quiet {
            return false;
        }
        // This entry does not raise `release_at`. The voters apply it only after their backlog, so
        // with slow commands, the threshold would rise as fast as the pace, and nothing would be
        // released.
        self.quiet_since = self.now;
        true
    }
}

impl Hold {
    /// Returns this hold with a new pace.
    ///
    /// The pace falls when a voter that is further behind begins to count as lagging. The threshold
    /// then falls by the same amount. Otherwise all commands would wait until the new majority has
    /// caught up with the previous one.
    fn with_pace(self, pace: Index) -> Self {
        let setback = self.pace.0.saturating_sub(pace.0);
        Self { pace, release_at: self.release_at.saturating_sub(setback) }
    }
}

impl HeldCommands {
    /// Returns roughly how many bytes of memory the proposal takes. The result is never zero, so
    /// that proposals without commands cannot grow the queue without limit.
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
