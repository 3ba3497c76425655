//! Checks that each outcome matches the model's prediction, and that each refusal is justified.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_cluster::Pid;

use super::Journals;
use super::history::History;
use super::model::{Attempt, Model, Outcome, Retention};
use crate::engine::Refusal;
use crate::engine::packet::{Content, FreeSpace, Packet};
use crate::id::SessionId;
use crate::machine::NoResponse;
use crate::testing::cluster::Ticket;
use crate::tests::journal::RESPONSE_BYTES;

/// The servers count this many bytes for an outcome, beside its response.
const OUTCOME_OVERHEAD: usize = 40;

#[derive(Default)]
pub(super) struct Outcomes {
    /// The pending operations of each server, oldest first.
    open: BTreeMap<Pid, VecDeque<OpenOperation>>,
    /// The servers that ever ran with a limited or faulty disk, or with failing snapshots.
    pub may_lack_space: BTreeSet<Pid>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    /// An attempt to append this command to the journal.
    Append(u64),
    /// A command that frees space.
    Deletion,
    OtherCommand,
}

#[derive(Clone, Copy)]
struct OpenOperation {
    operation: Operation,
    ticket: Ticket,
    session: SessionId,
    /// The process knew of its mark when the operation began.
    must_be_refused: bool,
}

impl Outcomes {
    /// Notes an operation that just began.
    pub(super) fn watch(
        &mut self,
        cluster: &Journals,
        model: &Model,
        operation: Operation,
        ticket: Ticket,
    ) {
        let engine = &cluster.process(ticket.server).unwrap().parts.engine;
        let session = engine.session();
        let mark = model.session(session).and_then(|session| session.mark);
        let must_be_refused = mark.is_some_and(|mark| mark <= engine.raft().commit());
        let open = OpenOperation { operation, ticket, session, must_be_refused };
        self.open.entry(ticket.server).or_default().push_back(open);
    }

    pub(super) fn check(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        model: &mut Model,
        history: &mut History,
    ) {
        while let Some(&open) = self.open.get(&pid).and_then(VecDeque::front) {
            if cluster.can_answer(open.ticket) {
                if let Some(refusal) = cluster.refusal(open.ticket) {
                    self.check_refusal(open, refusal, model);
                } else if cluster.outcome(open.ticket).is_some() {
                    check_outcome(open, cluster, model, history);
                } else {
                    return;
                }
            }
            self.open.entry(pid).or_default().pop_front();
        }
    }

    /// Checks the reports from which other servers conclude that they must refuse commands for
    /// good.
    pub(super) fn check_reports(&self, packets: &[(Pid, Packet)]) {
        for (_, Packet { from, content, .. }) in packets {
            let is_true = *content != Content::FreeSpace(FreeSpace::Exhausted)
                || self.may_lack_space.contains(&from.pid);
            assert!(is_true, "server {} wrongly says that it lacks space", from.pid);
        }
    }

    fn check_refusal(&self, open: OpenOperation, refusal: Refusal, model: &Model) {
        let may_grow = matches!(open.operation, Operation::Append(_) | Operation::OtherCommand);
        let has_cause = match refusal {
            Refusal::Busy => may_grow,
            Refusal::NoSpace => may_grow && !self.may_lack_space.is_empty(),
            // The session ends with the removal of its member.
            Refusal::Diverged => model.session(open.session).is_none_or(|it| it.mark.is_some()),
        };
        assert!(has_cause, "{:?} is refused without a cause: {refusal:?}", open.operation);
    }
}

fn check_outcome(
    open: OpenOperation,
    cluster: &Journals,
    model: &mut Model,
    history: &mut History,
) {
    let OpenOperation { operation, ticket, session, must_be_refused } = open;
    assert!(!must_be_refused, "the diverged server {} answers {operation:?}", ticket.server);
    if operation == Operation::Read {
        let awaits_voters = model.membership.awaits_voters;
        assert!(!awaits_voters, "a restored cluster answers a read before it has its voters");
    }
    let Operation::Append(command) = operation else { return };
    let attempt = model.take_attempt(session, command);
    let Attempt { outcome, commands_before } = attempt.expect("an answered command is in the log");
    let actual = cluster.outcome(ticket).unwrap();
    let is_correct = match (actual, &outcome) {
        (Ok(_), Outcome::Applied { command, response }) => {
            history.observe(cluster, ticket.server);
            history.check_outcome(cluster, *command as usize, ticket);
            *response != Retention::Dropped
        }
        (Err(NoResponse::AlreadyApplied), Outcome::Applied { response, .. }) => {
            *response != Retention::Kept
        }
        (Err(NoResponse::NotUpgraded(actual)), Outcome::NotUpgraded(older)) => actual == older,
        (Err(NoResponse::Reused), Outcome::Reused)
        | (Err(NoResponse::Expired), Outcome::Expired)
        | (Err(NoResponse::WrongClock), Outcome::WrongClock) => true,
        // A snapshot keeps the latest outcomes of a session, up to a limit.
        (Err(NoResponse::Lost), _) => model.session(session).is_none_or(|session| {
            let later = session.commands - commands_before;
            later * (OUTCOME_OVERHEAD + RESPONSE_BYTES.end()) > cluster.settings.response_bytes
        }),
        _ => false,
    };
    assert!(is_correct, "command {command} has the outcome {actual:?} instead of {outcome:?}");
}
