//! Protects a cluster that was restored from a backup. Before that cluster adds or promotes a
//! server, this module checks that none of the listed servers belongs to another cluster.
//!
//! An operator may restore a backup on one server of a working cluster by mistake, or begin a
//! restore twice. Either mistake creates a second, stray cluster. If servers with empty data
//! directories joined the stray cluster, it could gain a majority, and would then serve clients
//! from an old state.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::ClusterId;
use crate::membership::Membership;

/// How long the roll call waits for silent servers, in election timeouts.
const PATIENCE: u32 = 4;

/// Asks all listed servers which cluster they belong to, for as long as a cluster that was restored
/// from a backup is waiting for its voters to join. Every member asks, and not just the leader, so
/// that each member can report a conflict and a newly elected leader already has the answers.
///
/// The question is sent as a join request. A server of another cluster answers with a rejection. A
/// server without data sends no such answer, but it keeps sending join requests of its own, and
/// those count as its answer.
#[derive(Debug)]
pub(super) struct RollCall {
    settings: Settings,
    /// The listed servers that answered recently.
    answers: BTreeMap<Pid, RollCallReply>,
    /// Until this timer expires, the leader waits for silent servers to answer. The timer restarts
    /// whenever a server starts or stops answering, because other links may be about to change too.
    /// For example, when a partition heals, the first server to answer may be empty, and a server
    /// of another cluster may answer only a moment later.
    wait: Timer,
    next_question: Timer,
}

#[derive(Debug, Default)]
struct RollCallReply {
    lifetime: Timer,
    /// Until this timer expires, the server counts as part of another cluster. A packet that says
    /// otherwise does not reset the timer, because it may be delayed, or come from a second process
    /// with the same pid.
    foreign: Timer,
}

impl RollCall {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            answers: BTreeMap::new(),
            wait: Timer::after(settings.election_timeouts(PATIENCE)),
            next_question: Timer::default(),
            settings,
        }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.wait.tick(elapsed);
        self.next_question.tick(elapsed);
        let count = self.answers.len();
        self.answers.retain(|_, answer| {
            answer.lifetime.tick(elapsed);
            answer.foreign.tick(elapsed);
            !answer.lifetime.has_expired()
        });
        if self.answers.len() < count {
            self.restart_wait();
        }
    }

    /// Records an answer to the roll call: a join request, a join response, or any packet from
    /// another cluster. `cluster` is the cluster that the sender belongs to, if any.
    pub(super) fn handle_answer(
        &mut self,
        from: Pid,
        cluster: Option<ClusterId>,
        own: &Membership,
    ) {
        if !own.awaits_voters || !own.target.contains_key(&from) {
            return;
        }
        if !self.answers.contains_key(&from) {
            self.restart_wait();
        }
        let lifetime = Timer::after(self.settings.peer_timeout());
        let answer = self.answers.entry(from).or_default();
        answer.lifetime = lifetime;
        if cluster.is_some_and(|cluster| cluster != own.cluster) {
            answer.foreign = lifetime;
        }
    }

    /// Returns whether the listed servers must be asked now.
    pub(super) fn poll_question(&mut self, own: &Membership) -> bool {
        own.awaits_voters && self.next_question.fire(self.settings.heartbeat_interval())
    }

    /// Returns the listed servers that belong to another cluster. While there are any, the restored
    /// cluster admits no server.
    pub(super) fn foreign(&self, own: &Membership) -> Vec<Pid> {
        if !own.awaits_voters {
            return Vec::new();
        }
        let is_foreign =
            |pid: &Pid| self.answers.get(pid).is_some_and(|answer| !answer.foreign.has_expired());
        own.target.keys().copied().filter(is_foreign).collect()
    }

    /// Returns whether the leader may take the step of a membership change that leads from
    /// `current` to `next`. The roll call delays only steps that add or promote a member.
    pub(super) fn allows(&self, current: &Membership, next: &Membership) -> bool {
        if !current.awaits_voters {
            return true;
        }
        let Some(pid) = admitted(current, next) else { return true };
        // Require a recent answer from the server that is about to be added or promoted. The
        // server's join request is not enough, because the leader remembers join requests for
        // longer than answers. A leader that has lost contact with all servers would forget any
        // answer that named another cluster, and could then add the server on the basis of its old
        // request.
        if !self.answers.contains_key(&pid) {
            return false;
        }
        let is_known =
            |pid: &Pid| self.answers.contains_key(pid) || current.member_at(*pid).is_some();
        let is_complete = current.target.keys().all(is_known) || self.wait.has_expired();
        is_complete && self.foreign(current).is_empty()
    }

    fn restart_wait(&mut self) {
        self.wait = Timer::after(self.settings.election_timeouts(PATIENCE));
    }
}

/// Returns the server that a step adds or promotes.
fn admitted(current: &Membership, next: &Membership) -> Option<Pid> {
    let is_new = |id| !current.members.contains_key(&id);
    let is_promoted = |id| next.is_voter(id) && !current.is_voter(id);
    let (_, member) = next.members.iter().find(|(id, _)| is_new(**id) || is_promoted(**id))?;
    Some(member.pid)
}
