//! Checks the lives of members, the revocations of their keys, and the results of `reconfigure`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::*;
use crate::consensus::{Body, Message, Raft};
use crate::engine::packet::{Content, Eviction, Packet};
use crate::engine::{CallError, ReconfigureUntil, Stop};
use crate::id::{ClusterId, Index, LogId, MemberId, Term};
use crate::membership::{Member, Membership, Servers, listed_voters};
use crate::testing::cluster::CallTicket;

#[derive(Default)]
pub(super) struct Members {
    /// The last member that ran as each pid.
    current: BTreeMap<Pid, MemberId>,
    /// The members whose data the operator wiped, corrupted or rolled back. All others are honest.
    lost: BTreeSet<MemberId>,
    /// The latest term of each member, with its last entry of that term. This covers all its
    /// promises.
    promised: BTreeMap<MemberId, LogId>,
    /// The same for members that were rolled back, at the time of the rollback.
    forgotten: BTreeMap<MemberId, LogId>,
    /// The member whose files each member found in its directory.
    predecessors: BTreeMap<MemberId, MemberId>,
    changes: Vec<Change>,
    /// How many committed memberships were checked.
    checked: usize,
    /// The last committed entry.
    index: Index,
}

struct Change {
    call: CallTicket,
    servers: Servers,
    /// The only target that the call may replace, if it names one.
    base: Option<Servers>,
    until: ReconfigureUntil,
    /// The last entry that was committed before the call.
    index: Index,
    /// How many memberships were committed before the call.
    begun: usize,
    /// How many were committed at its result, if that excludes any later effect.
    ended: Option<usize>,
    is_checked: bool,
}

impl Members {
    pub(super) fn at(&self, pid: Pid) -> Option<MemberId> {
        self.current.get(&pid).copied()
    }

    pub(super) fn is_lost(&self, member: MemberId) -> bool {
        self.lost.contains(&member)
    }

    pub(super) fn has_any_rollback(&self) -> bool {
        !self.forgotten.is_empty()
    }

    /// Returns `false` for a member that may retire or stop. It drops all packets, and no longer
    /// updates its peers.
    pub(super) fn takes_part(&self, cluster: &Journals, pid: Pid, model: &Model) -> bool {
        let engine = &cluster.process(pid).unwrap().parts.engine;
        let id = engine.raft().id();
        engine.stopped().is_none()
            && !model.membership.removed.contains(&id)
            && !self.forgotten.contains_key(&id)
    }

    pub(super) fn has_open_call(&self, cluster: &Journals, pid: Pid) -> bool {
        let mut calls = self.changes.iter().map(|change| change.call);
        calls.any(|call| {
            call.ticket.server == pid
                && cluster.can_answer(call.ticket)
                && cluster.result(call).is_none()
        })
    }

    /// Returns whether the directory of a server still contains the log of its previous member.
    pub(super) fn has_former_files(&self, cluster: &Journals, pid: Pid) -> bool {
        let former = self.at(pid).and_then(|id| self.predecessors.get(&id));
        former.is_some_and(|former| has_log(cluster, pid, *former))
    }

    /// Returns whether the files of the former member name another cluster, so that they must stay.
    /// That happens if a corruption leaves only the batches from an abandoned bootstrap.
    pub(super) fn has_foreign_files(&self, cluster: &Journals, pid: Pid, own: ClusterId) -> bool {
        let former = self.at(pid).and_then(|id| self.predecessors.get(&id));
        let named =
            former.and_then(|former| crate::storage::cluster_of(cluster.disk(pid), *former));
        named.is_some_and(|named| named != own)
    }

    /// Notes that the operator corrupted a file, which may have removed the log of a former member.
    pub(super) fn handle_corruption(&mut self, cluster: &Journals, pid: Pid) {
        if let Some(member) = self.at(pid).filter(|_| !self.has_former_files(cluster, pid)) {
            self.predecessors.remove(&member);
        }
    }

    pub(super) fn forgotten_term(&self, member: MemberId) -> Term {
        self.forgotten.get(&member).map_or(Term(0), |promise| promise.term)
    }

    pub(super) fn handle_loss(&mut self, pid: Pid) {
        if let Some(member) = self.at(pid) {
            self.lost.insert(member);
        }
    }

    pub(super) fn handle_rollback(&mut self, member: MemberId) {
        self.lost.insert(member);
        self.forgotten.insert(member, self.promised[&member]);
    }

    pub(super) fn handle_call(
        &mut self,
        call: CallTicket,
        base: Option<Servers>,
        servers: Servers,
        until: ReconfigureUntil,
    ) {
        let Self { index, checked: begun, .. } = *self;
        self.changes.push(Change {
            call,
            servers,
            base,
            until,
            index,
            begun,
            ended: None,
            is_checked: false,
        });
    }

    /// Drops the packets with which a member would break a promise that a rollback made it forget.
    ///
    /// Only the leader that got an acknowledgement can recognize its loss. Candidates and leaders
    /// of earlier terms cannot. Until its disk catches up, the member therefore sends no vote, no
    /// vote request, and no message of an earlier term. It does everything else, and all checks
    /// still apply.
    pub(super) fn exclude_broken_promises(&self, raft: &Raft, packets: &mut Vec<(Pid, Packet)>) {
        let Some(&promise) = self.forgotten.get(&raft.id()) else { return };
        let index = raft.durable();
        if raft.log().term(index).is_some_and(|term| LogId { term, index } >= promise) {
            return;
        }
        packets.retain(|(_, packet)| match &packet.content {
            Content::Raft(Message { term, body }) if packet.from.member == raft.id() => {
                let elects =
                    matches!(body, Body::RequestVote { .. } | Body::RequestVoteResponse { .. });
                !elects && *term >= promise.term
            }
            _ => true,
        });
    }

    pub(super) fn check(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        committed: &[Arc<Membership>],
        model: &Model,
    ) {
        let process = cluster.process(pid).unwrap();
        let raft = process.parts.engine.raft();
        let stop = process.parts.engine.stopped();
        let promise = self.promised.entry(raft.id()).or_default();
        *promise =
            raft.log().last().max(LogId { term: raft.term(), index: Index(0) }).max(*promise);
        let is_removed = |id| committed.last().is_some_and(|last| last.removed.contains(&id));
        if let Some(before) = self.current.insert(pid, raft.id()).filter(|id| *id != raft.id()) {
            let has_reason = self.is_lost(before) || is_removed(before);
            assert!(has_reason, "server {pid} has given up an intact directory");
            let was_member = committed.iter().any(|it| it.members.contains_key(&before));
            if was_member && has_log(cluster, pid, before) {
                self.predecessors.insert(raft.id(), before);
            }
        }
        if self.predecessors.contains_key(&raft.id()) && !self.is_lost(raft.id()) {
            let is_promoted = committed.iter().any(|it| it.has_listed_role(raft.id()));
            let is_kept = is_promoted || self.has_former_files(cluster, pid);
            assert!(is_kept, "server {pid} deletes its old files before its promotion");
        }
        if let Some(session) = model.session(process.parts.engine.session()) {
            let version = u32::from(cluster.servers[&pid].program.is_none());
            assert!(session.key == process.key && session.version == version, "a session lies");
        }
        let is_justified = match stop {
            None | Some(Stop::Shutdown) => true,
            Some(Stop::Evicted(Eviction::Removed)) => is_removed(raft.id()),
            Some(Stop::Evicted(Eviction::LostEntries)) => self.forgotten.contains_key(&raft.id()),
            // An uncommitted rise of the version must lock no program out.
            Some(Stop::TooOld(_)) => {
                let version = model.version.max(raft.log().membership().first_program_version);
                cluster.servers[&pid].program.is_some() && version > 0
            }
            Some(_) => false,
        };
        assert!(is_justified, "server {pid} stops without a reason: {stop:?}");
        // An entry that is never committed must lock no server out.
        for key in &raft.log().membership().revoked {
            let is_listed = |last: &Arc<Membership>| {
                last.target.values().any(|address| address.keys.contains(key))
            };
            assert!(
                !committed.last().is_some_and(is_listed),
                "server {pid} revokes the listed {key:?}"
            );
        }
        for step in committed[self.checked.saturating_sub(1)..].windows(2) {
            self.check_step(&step[0], &step[1]);
        }
        self.checked = committed.len();
        self.index = model.index;
        let open = self.changes.iter_mut().filter(|change| !change.is_checked);
        for change in open.filter(|change| change.call.ticket.server == pid) {
            change.check(cluster, committed, model);
        }
    }

    fn check_step(&self, before: &Membership, after: &Membership) {
        for (&id, &Member { pid, .. }) in &before.members {
            let is_evicted = !after.members.contains_key(&id) && after.target.contains_key(&pid);
            assert!(!is_evicted || self.is_lost(id), "the honest server {pid} was evicted");
        }
        let keeps_member = before.members.values().any(|it| after.target.contains_key(&it.pid));
        assert!(keeps_member || before.target == after.target, "a target keeps no member");
        let is_back = after.members.keys().any(|id| before.removed.contains(id));
        assert!(!is_back, "a removed member is back");
        let keys = before.addresses().flat_map(|(_, address)| &address.keys);
        for key in keys.filter(|key| after.owner(key).is_none()) {
            let is_former = after.former_keys.values().any(|keys| keys.contains(key));
            assert!(is_former || after.revoked.contains(key), "{key:?} is forgotten");
        }
        let dropped =
            before.former_keys.values().flatten().filter(|key| before.owner(key).is_none());
        for key in dropped.chain(&before.revoked) {
            let is_revoked = after.revoked.contains(key) && after.owner(key).is_none();
            assert!(is_revoked, "{key:?} is not revoked");
        }
    }

    /// Checks that each target comes from a call that was not refused.
    pub(super) fn check_targets(&self, cluster: &Journals, committed: &[Arc<Membership>]) {
        let is_accepted = |change: &&Change| {
            let error = cluster.result(change.call).and_then(Result::err);
            matches!(error, None | Some(CallError::TimedOut | CallError::Superseded))
        };
        for (before, after) in committed.iter().zip(committed.iter().skip(1)) {
            let has_call = self.changes.iter().filter(is_accepted).any(|change| {
                let may_replace = change.base.as_ref().is_none_or(|base| *base == before.target);
                may_replace
                    && change.servers == after.target
                    && (change.begun..change.ended.unwrap_or(usize::MAX))
                        .contains(&(after.version as usize))
            });
            let is_legal = has_call || !needs_call(&before.target, &after.target);
            assert!(is_legal, "a refused change took effect: {after:?}");
        }
    }
}

fn has_log(cluster: &Journals, pid: Pid, member: MemberId) -> bool {
    let prefix = member.to_string();
    cluster.disk(pid).names().iter().any(|name| name.starts_with(&prefix) && name.ends_with(".log"))
}

/// Returns whether two targets differ in more than the first keys, which a leader takes from its
/// file.
fn needs_call(before: &Servers, after: &Servers) -> bool {
    let mut after = after.clone();
    for (pid, _) in before.iter().filter(|(_, address)| address.keys.is_empty()) {
        if let Some(address) = after.get_mut(pid) {
            address.keys.clear();
        }
    }
    *before != after
}

impl Change {
    fn check(&mut self, cluster: &Journals, committed: &[Arc<Membership>], model: &Model) {
        self.is_checked = !cluster.can_answer(self.call.ticket);
        let Some(result) = cluster.result(self.call) else { return };
        self.is_checked = true;
        self.ended = (result != Err(CallError::TimedOut)).then_some(committed.len());
        let caller = cluster.raft(self.call.ticket.server).unwrap().id();
        let mut during = committed[self.begun.saturating_sub(1)..].iter();
        let is_true = match result {
            Ok(()) if self.until == ReconfigureUntil::Listed => {
                during.any(|step| step.target == self.servers)
            }
            Ok(()) => during.any(|step| self.is_completed_by(step, caller)),
            Err(CallError::Superseded) => during.skip(1).any(|step| step.target != self.servers),
            Err(CallError::ListChanged) => {
                during.any(|step| Some(&step.target) != self.base.as_ref())
            }
            Err(CallError::NoVoters) => listed_voters(&self.servers).next().is_none(),
            Err(CallError::NoMemberStays) => during
                .any(|step| step.members.values().all(|it| !self.servers.contains_key(&it.pid))),
            Err(CallError::KeyReused(pid)) => during.any(|step| self.reuses_key(pid, step)),
            Err(CallError::KeyInUse(pid)) => during.any(|step| self.may_lock_out(pid, step, model)),
            Err(_) => true,
        };
        assert!(is_true, "the change to {:?} wrongly returns {result:?}", self.servers);
    }

    fn is_completed_by(&self, step: &Membership, caller: MemberId) -> bool {
        let has_revoked_keys = step.leaving.is_empty() && step.former_keys.is_empty();
        step.target == self.servers
            && step.pids(step.members.keys().copied()).iter().eq(self.servers.keys())
            && step.pids(step.voters()).into_iter().eq(listed_voters(&self.servers))
            && (has_revoked_keys || step.removed.contains(&caller))
    }

    /// Returns whether the change gives a server a key that the cluster retired, or that belongs to
    /// another server.
    fn reuses_key(&self, pid: Pid, step: &Membership) -> bool {
        self.servers[&pid].keys.iter().any(|key| match step.owner(key) {
            Some(owner) => owner != pid || step.leaving.contains_key(&pid),
            None => {
                step.revoked.contains(key) || step.former_keys.values().any(|it| it.contains(key))
            }
        })
    }

    /// Returns whether the change drops a key of a server, unless the log shows that it keeps the
    /// one in use.
    fn may_lock_out(&self, pid: Pid, step: &Membership, model: &Model) -> bool {
        let Some(before) = step.address(pid) else { return false };
        let after = &self.servers[&pid].keys;
        let session = step.member_at(pid).and_then(|id| model.session_of(id));
        let in_use = session.filter(|it| it.key_index <= self.index).and_then(|it| it.key.as_ref());
        let keeps_key = in_use.is_some_and(|key| before.keys.contains(key) && after.contains(key));
        !keeps_key && !after.is_superset(&before.keys)
    }
}
