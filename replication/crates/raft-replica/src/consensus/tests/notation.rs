//! The compact notation for messages, writes and servers in transcripts.

use std::fmt;

use super::cluster::{Content, Envelope};
use crate::consensus::{Body, ConfirmedRead, Raft, Role, VoteKind, Write};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{Index, LogId, MemberId};

/// The visible state of a server.
pub(super) struct View {
    role: String,
    start: LogId,
    entries: Vec<LogEntry>,
    commit: Index,
    read: ConfirmedRead,
    /// The findings of a leader about its followers.
    findings: Vec<String>,
}

impl View {
    pub(super) fn of(raft: &Raft) -> Self {
        let role = match (&raft.role, raft.leader()) {
            (Role::Leader(_), _) => "leader".to_owned(),
            (Role::Candidate(it), _) if it.is_in_pre_vote() => "pre-candidate".to_owned(),
            (Role::Candidate(_), _) => "candidate".to_owned(),
            (Role::Follower(_), Some(leader)) => format!("follower of {}", name(leader)),
            (Role::Follower(_), None) => "follower".to_owned(),
        };
        let mut findings = Vec::new();
        for (id, progress) in raft.progress() {
            if progress.needs_snapshot() {
                findings.push(format!("{} needs a snapshot", name(id)));
            }
            if progress.has_lost_entries() {
                findings.push(format!("{} has lost entries", name(id)));
            }
        }
        Self {
            role: format!("{role} in term {}", raft.term()),
            start: raft.log().start(),
            entries: raft.log().entries_from(Index(0)).cloned().collect(),
            commit: raft.commit(),
            read: raft.confirmed_read(),
            findings,
        }
    }

    pub(super) fn changes_since(&self, before: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        if self.role != before.role {
            changes.push(format!("becomes {}", self.role));
        }
        let removed = missing(&before.entries, &self.entries);
        if self.start != before.start {
            changes.push(format!("begins its log after {}", entry_id(self.start)));
        } else if !removed.is_empty() {
            changes.push(format!("removes {}", entries(&removed)));
        }
        let appended = missing(&self.entries, &before.entries);
        if !appended.is_empty() {
            changes.push(format!("appends {}", entries(&appended)));
        }
        if self.commit != before.commit {
            changes.push(format!("commits up to {}", self.commit));
        }
        if self.read != before.read {
            let ConfirmedRead { number, index } = self.read;
            changes.push(format!("may run read {} at index {index}", number.0));
        }
        for finding in missing(&self.findings, &before.findings) {
            changes.push(format!("finds that {finding}"));
        }
        changes
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<25} commit={}", self.role, self.commit)?;
        if self.start.index > Index(0) {
            write!(f, " snapshot={}", entry_id(self.start))?;
        }
        write!(f, " log={}", entry_ids(&self.entries))
    }
}

pub(super) fn envelope(envelope: &Envelope) -> String {
    let content = match &envelope.content {
        Content::Message(message) => format!("term={} {}", message.term, body(&message.body)),
        Content::Snapshot(log) => format!("InstallSnapshot last={}", entry_id(log.start())),
        Content::Installed(index) => format!("InstallSnapshotResponse index={index}"),
    };
    format!("{} -> {}  {content}", name(envelope.from), name(envelope.to))
}

/// Shows what a write changes on a disk whose hard state is `before`.
pub(super) fn write(write: &Write, before: HardState) -> String {
    let mut parts = Vec::new();
    if write.state != before {
        let vote = write.state.vote.map_or("none".to_owned(), name);
        parts.push(format!("term={} vote={vote}", write.state.term));
    }
    if !write.entries.is_empty() {
        parts.push(entry_ids(&write.entries));
    }
    parts.join(" ")
}

pub(super) fn entry_id(id: LogId) -> String {
    format!("{}@{}", id.index, id.term)
}

fn body(body: &Body) -> String {
    match *body {
        Body::RequestVote { kind, last, .. } => {
            let flag = if kind == VoteKind::Transfer { " transfer" } else { "" };
            format!("{} last={}{flag}", vote_request(kind), entry_id(last))
        }
        Body::RequestVoteResponse { kind, is_granted, .. } => {
            let answer = if is_granted { "granted" } else { "refused" };
            format!("{}Response {answer}", vote_request(kind))
        }
        Body::AppendEntries { previous, ref entries, commit, .. } => {
            let previous = entry_id(previous);
            format!("AppendEntries previous={previous} {} commit={commit}", entry_ids(entries))
        }
        Body::AppendEntriesResponse { durable, .. } => {
            format!("AppendEntriesResponse durable={}", entry_id(durable))
        }
        Body::AppendEntriesRejected { hint, .. } => {
            format!("AppendEntriesRejected hint={}", entry_id(hint))
        }
        Body::Heartbeat { round, matched, commit } => {
            format!("Heartbeat round={} matched={} commit={commit}", round.0, entry_id(matched))
        }
        Body::HeartbeatResponse { round, durable } => {
            format!("HeartbeatResponse round={} durable={}", round.0, entry_id(durable))
        }
        Body::HeartbeatRejected { missing, .. } => format!("HeartbeatRejected missing={missing}"),
        Body::StaleTerm => "StaleTerm".to_owned(),
        Body::ReadIndex { id } => format!("ReadIndex read={}", id.number.0),
        Body::ReadIndexResponse { id, index } => {
            format!("ReadIndexResponse read={} index={index}", id.number.0)
        }
        Body::TransferLeader { to } => format!("TransferLeader to={}", name(to)),
        Body::TimeoutNow => "TimeoutNow".to_owned(),
    }
}

fn vote_request(kind: VoteKind) -> &'static str {
    if kind == VoteKind::PreVote { "PreVote" } else { "RequestVote" }
}

fn entry_ids(entries: &[LogEntry]) -> String {
    let ids: Vec<String> = entries.iter().map(|entry| entry_id(entry.id)).collect();
    format!("[{}]", ids.join(" "))
}

/// Shows the ids of entries, and the payloads that are no commands.
fn entries(entries: &[LogEntry]) -> String {
    let describe = |entry: &LogEntry| match &entry.payload {
        Payload::Noop => format!("{} (no-op)", entry_id(entry.id)),
        Payload::Membership(membership) => {
            let voters: Vec<String> = membership.voters().map(name).collect();
            format!("{} (voters {})", entry_id(entry.id), voters.join(" "))
        }
        _ => entry_id(entry.id),
    };
    let described: Vec<String> = entries.iter().map(describe).collect();
    described.join(", ")
}

fn name(id: MemberId) -> String {
    format!("n{}", id.0)
}

/// Returns the items that `other` lacks.
fn missing<T: Clone + PartialEq>(items: &[T], other: &[T]) -> Vec<T> {
    items.iter().filter(|item| !other.contains(item)).cloned().collect()
}
