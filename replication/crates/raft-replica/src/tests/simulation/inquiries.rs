//! Checks that `ready` and `cluster_status` claim nothing without evidence from a server.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use super::Journals;
use super::members::Members;
use super::model::Model;
use super::site::{Checks, Site};
use crate::engine::{InquiryId, InquiryResult, Question};
use crate::id::Index;
use crate::status::Capability;

#[derive(Default)]
pub(super) struct Inquiries {
    open: Vec<Inquiry>,
    /// The greatest index that any process of each server applied.
    applied: BTreeMap<Pid, Index>,
}

struct Inquiry {
    server: Pid,
    /// The start number of the process.
    start: u64,
    id: InquiryId,
    question: Question,
    /// The last entry that was committed anywhere before the question.
    committed: Index,
    /// When the server stops waiting for evidence, plus what its clock had gained before the
    /// question.
    deadline: Duration,
}

/// Asks a running server a question.
pub(super) fn begin(site: &mut Site, server: Pid, question: Question) -> InquiryId {
    let timeout = site.cluster.settings.election_timeouts(4);
    site.cluster.wake(server);
    let machine = site.cluster.server(server);
    let process = machine.process.as_mut().unwrap();
    let id = process.parts.engine.inquire(question, timeout);
    let deadline = process.last_turn + machine.clock_gain + timeout;
    let Checks { inquiries, model, .. } = &mut *site.checks.borrow_mut();
    let committed = model.index;
    inquiries.open.push(Inquiry {
        server,
        start: machine.starts,
        id,
        question,
        committed,
        deadline,
    });
    id
}

/// Asks a question, and waits for the answer. Returns `None` if the server does not run until then.
pub(super) fn ask(site: &mut Site, server: Pid, question: Question) -> Option<InquiryResult> {
    site.cluster.process(server)?;
    let id = begin(site, server, question);
    let has_ended =
        |cluster: &Journals| cluster.process(server).is_none_or(|it| it.answers.contains_key(&id));
    site.cluster.run_until(site.cluster.settings.election_timeouts(5), has_ended);
    site.cluster.process(server)?.answers.get(&id).cloned()
}

impl Inquiries {
    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid, model: &Model, members: &Members) {
        let process = cluster.process(pid).unwrap();
        let applied = self.applied.entry(pid).or_default();
        *applied = process.applied.max(*applied);
        self.open.retain(|inquiry| {
            if inquiry.server != pid {
                return true;
            }
            let Some(answer) = process.answers.get(&inquiry.id) else {
                return inquiry.start == cluster.servers[&pid].starts;
            };
            // A member that forgot its term can confirm a deposed leader.
            if !members.has_any_rollback() {
                inquiry.check_capabilities(answer, &self.applied);
                if inquiry.question == Question::Ready && answer.verdict.is_ok() {
                    inquiry.check_readiness(cluster, model);
                }
            }
            false
        });
    }
}

impl Inquiry {
    fn check_capabilities(&self, answer: &InquiryResult, applied: &BTreeMap<Pid, Index>) {
        for server in &answer.status.servers {
            let has_applied = applied.get(&server.pid).is_some_and(|it| *it >= self.committed);
            let claims_state = server.healthy || server.capability >= Some(Capability::Apply);
            assert!(has_applied || !claims_state, "server {} counts as current", server.pid);
        }
    }

    fn check_readiness(&self, cluster: &Journals, model: &Model) {
        let process = cluster.process(self.server).unwrap();
        let engine = &process.parts.engine;
        let raft = engine.raft();
        let is_removed = model.membership.removed.contains(&raft.id());
        // A backlog is tolerated only after the full wait, and only in the state machine.
        let has_backlog = cluster.now() + cluster.servers[&self.server].clock_gain >= self.deadline
            && raft.durable() >= self.committed
            && engine.status().problem().is_none();
        let is_ready = (process.applied >= self.committed || has_backlog)
            && (is_removed || model.session(engine.session()).is_some())
            && !model.is_marked_by(raft.id(), raft.commit())
            && raft.committed_membership().has_listed_role(raft.id())
            && !raft.committed_membership().awaits_voters;
        assert!(is_ready, "server {} wrongly says that it is ready", self.server);
    }
}
