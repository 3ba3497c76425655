//! The parts that all others act through.

use raft_cluster::Pid;

use super::apply_queue::ApplyQueue;
use super::clock::Clock;
use super::output::{LogJob, LogWrite, Output};
use super::packet::Content;
use super::routing::Router;
use super::settings::Settings;
use super::violations::Violations;
use crate::consensus::{Progress, Raft, Write};
use crate::entry::Timestamp;
use crate::id::MemberId;
use crate::membership::{Member, Suffrage};
use crate::status::{MemberStatus, PeerStatus, Role, Status};

/// The settings, the consensus, and the ways out of the engine.
#[derive(Debug)]
pub(super) struct Context {
    pub settings: Settings,
    pub raft: Raft,
    pub clock: Clock,
    pub router: Router,
    pub applying: ApplyQueue,
    pub violations: Violations,
    pub output: Output,
}

impl Context {
    pub(super) fn leader(&self) -> Option<Pid> {
        self.router.pid_of(self.raft.leader()?)
    }

    /// Returns the time for a new entry of this leader.
    pub(super) fn entry_time(&mut self) -> Timestamp {
        self.clock.synchronize(self.raft.log().membership());
        self.clock.now()
    }

    /// Notes that this server and a peer no longer hear each other.
    pub(super) fn handle_disconnected(&mut self, pid: Pid) {
        self.router.handle_disconnected(pid);
        let handle =
            if self.router.reaches(pid) { Raft::handle_loss } else { Raft::handle_peer_down };
        self.router.members_at(pid).for_each(|member| handle(&mut self.raft, member));
    }

    /// Turns the output of the consensus into packets and a write.
    pub(super) fn flush_raft(&mut self) {
        self.router.handle_membership(self.raft.log().membership());
        let Some(cluster) = self.router.cluster() else { return };
        let output = self.raft.poll_output();
        if let Some(violation) = output.violation {
            let event = self.violations.handle(violation, &self.router);
            self.output.events.extend(event);
        }
        for (to, message) in output.messages {
            self.router.send(to, Content::Raft(message));
        }
        if let Some(Write { number, state, entries, then }) = output.write {
            let is_awaited = self.raft.is_leader() || self.raft.is_candidate();
            let prepare = |(to, message)| self.router.prepare(to, Content::Raft(message));
            let then = then.into_iter().flat_map(prepare).collect();
            let write = LogWrite { number, cluster, state, entries, then, is_awaited };
            self.output.log.push(LogJob::Write(write));
        }
    }

    /// Returns the part of the status that the consensus knows.
    pub(super) fn status(&self) -> Status {
        let committed = self.raft.committed_membership();
        let member = |member: &Member| MemberStatus {
            pid: member.pid,
            voter: member.suffrage == Suffrage::Voter,
        };
        let mut members: Vec<MemberStatus> = committed.members.values().map(member).collect();
        members.sort_by_key(|member| member.pid);
        let peer = |(id, progress): (MemberId, &Progress)| {
            Some(PeerStatus {
                pid: self.router.pid_of(id)?,
                durable: progress.matched().0,
                since_last_contact: progress.since_last_contact(),
                needs_snapshot: progress.needs_snapshot(),
            })
        };
        let mut peers: Vec<PeerStatus> = self.raft.progress().filter_map(peer).collect();
        peers.sort_by_key(|peer| peer.pid);
        Status {
            leader: self.leader(),
            term: self.raft.term().0,
            committed: self.raft.commit().0,
            applied: self.applying.applied().0,
            members,
            target: committed.target.keys().copied().collect(),
            peers,
            ..Status::new(self.role())
        }
    }

    fn role(&self) -> Role {
        if self.router.cluster().is_none() {
            Role::Joining
        } else if self.raft.is_leader() {
            Role::Leader
        } else if self.raft.is_candidate() {
            Role::Candidate
        } else if self.raft.log().membership().is_voter(self.raft.id()) {
            Role::Follower
        } else {
            Role::Learner
        }
    }
}
