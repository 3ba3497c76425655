//! The Raft protocol, without I/O, clock and threads.
//!
//! The caller passes in messages, elapsed time and completed writes. It then calls
//! [`poll_output`](Raft::poll_output), and carries out the result by sending messages and starting
//! a disk write. The rules and their names follow etcd-io/raft and [Ongaro's
//! thesis](https://github.com/ongardie/dissertation). All section numbers refer to the thesis. The
//! files in `consensus/transcripts/` show the protocol at work, message by message.
//!
//! Each role (follower, candidate, leader) is a type that works on the shared [`Node`]. [`Raft`]
//! passes each input to the current role, and switches between the roles.
//!
//! A *turn* is one pass of the caller's event loop: a `tick`, any number of inputs, and then
//! `poll_output`. An entry's *id* is its term together with its index. A change is *durable* once
//! it is synced to the disk.
//!
//! The protocol is safe under any loss, reordering and duplication. It is efficient if
//! `AppendEntries` messages arrive in order. All other messages may overtake them.
//!
//! # Why a commit is safe
//!
//! A committed entry is never lost or replaced. This follows from five properties (figure 3.2 of
//! the thesis), and from the fact that any two quorums share a member.
//!
//! 1. **Election Safety: a term has at most one leader.** A leader needs the votes of a quorum
//!    ([`Candidate::has_won`]). A member votes once per term ([`Node::vote_for`]), and its vote
//!    counts only when it is durable ([`VoteRequest::answer`]). Two leaders would need two votes of
//!    the member that their quorums share.
//! 2. **Leader Append-Only: a leader never removes or changes its entries.** It only calls
//!    [`Node::append`]. Only a follower [truncates](Node::truncate) its log, or
//!    [replaces](Raft::install_snapshot) it by a snapshot.
//! 3. **Log Matching: if two logs share the id of an entry, they are equal up to that entry.** By 1
//!    and 2, an id names one entry. A follower accepts entries only if its log contains the
//!    preceding entry ([`Follower::handle_append_entries`]). The rest follows by induction.
//! 4. **Leader Completeness: a leader's log contains all entries that were committed in earlier
//!    terms.** A leader commits an entry of its own term once it is durable on a quorum
//!    ([`Leader::advance_commit`]). Suppose that some later leader lacked this entry, and take the
//!    first such leader. Quorums overlap, so one of the members that voted for it stored the entry
//!    at the time. That member grants its vote only to a candidate whose log is at least as up to
//!    date as its own ([`VoteRequest::is_up_to_date`]). So the candidate's log ended either with
//!    this entry, or with a later entry from a leader that had this one. In both cases, property 3
//!    says that the candidate had the entry too, which is a contradiction.
//! 5. **State Machine Safety: all members commit the same entry at each index.** A follower commits
//!    only entries that are committed on its leader and known to match
//!    ([`Follower::handle_message`]). By 4, the logs of all later leaders contain the same entries
//!    at those indexes.
//!
//! Compaction removes only committed entries. By property 4, every leader agrees on those entries,
//! so a follower treats any id before its snapshot as a match ([`Log::matches`]). A leader may read
//! compacted entries back from its disk for a follower that is behind. The log files can also
//! contain stale entries that were never committed, so the leader checks each entry against the ids
//! of the committed entries before sending it ([`Progress::send_history`]).
//!
//! Quorums also overlap while the membership changes, by the rules in [`Raft::change_membership`].
//!
//! The argument assumes that members follow the protocol, and that disks never lose synced data. If
//! a message shows that an assumption is broken, the member reports a [`Violation`] and continues.
//! An assertion fails only for a defect of this process, never because of a message.

mod candidate;
mod config;
mod follower;
mod inflights;
mod leader;
mod log;
mod message;
mod node;
mod progress;
mod reads;
#[cfg(test)]
mod tests;
mod thrift;
mod timer;
mod violation;
mod voter;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use self::candidate::Candidate;
pub(crate) use self::config::Config;
use self::follower::Follower;
use self::leader::Leader;
pub(crate) use self::log::Log;
#[cfg(test)]
pub(crate) use self::message::{Attempt, ReadId, Round};
pub(crate) use self::message::{Body, Message, Nonce, ReadNumber, VoteKind};
use self::message::{MAX_INDEX, MAX_TERM_STEP};
use self::node::Node;
pub(crate) use self::progress::Progress;
pub(crate) use self::reads::ConfirmedRead;
use self::timer::ElectionTimer;
pub(crate) use self::violation::Violation;
use self::voter::{VoteDecision, VoteRequest};
pub(crate) use self::writes::{Write, WriteNumber};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{Index, LogId, MemberId, Term};
use crate::membership::Membership;
use crate::timestamp::Timestamp;

/// The Raft state of one member: its term, vote and log, its current role, and its election timer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Raft {
    node: Node,
    role: Role,
    timer: ElectionTimer,
    /// The first safety violation that was detected since the last call of `poll_output`.
    violation: Option<Violation>,
}

/// The member's role in the current term. Entering a new term replaces the role, so state such as
/// collected votes or a follower's progress can never carry over into another term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
}

/// The work that `Raft::poll_output` hands to the caller, because `Raft` performs no I/O itself.
#[derive(Debug)]
pub(crate) struct Output {
    /// Messages to send now.
    pub messages: Vec<(MemberId, Message)>,
    /// Changes to make durable. The caller reports their completion with `Raft::handle_written`.
    pub write: Option<Write>,
    /// A violation to report to the operator.
    pub violation: Option<Violation>,
}

/// A request to read entries from the disk, because a follower needs them and the log in memory no
/// longer has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedEntries {
    pub follower: MemberId,
    /// The follower needs the entries that come after this index.
    pub after: Index,
    /// Roughly how many bytes of entries to read. The amount is chosen to fit within the leader's
    /// limit for unacknowledged bytes in flight to this follower.
    pub bytes: usize,
}

/// Construction and accessors.
impl Raft {
    /// Starts as a follower, with the term, vote and log that were recovered from the disk.
    ///
    /// `seed` must be random, and must be different after each restart. It randomizes the election
    /// timeout, and also serves as the `Nonce` in this process's requests. Responses echo the
    /// nonce, so the process can ignore responses to requests that were sent before the restart.
    pub(crate) fn new(id: MemberId, config: Config, state: HardState, log: Log, seed: u64) -> Self {
        let timer = ElectionTimer::new(config.election_timeout, seed);
        let node = Node::new(id, config, state, log, Nonce(seed));
        let role = Role::Follower(Follower::default());
        let mut raft = Self { node, role, timer, violation: None };
        // The snapshot and the current term are stored separately, so after a crash, the snapshot's
        // last entry can have a later term than the stored current term. In that case, adopt the
        // snapshot's term, because no entry in the log may have a later term than the current one.
        raft.become_follower(raft.log().last().term);
        raft
    }

    /// Starts a cluster. This member leads the first term without an election.
    ///
    /// Unlike in the thesis, this first leader needs no votes. That is safe because no other member
    /// has a log yet, so no other member can campaign.
    pub(crate) fn bootstrap(&mut self, membership: Membership, now: Timestamp) {
        // The log should be empty here. This is only a debug assertion, because a hostile packet
        // could make it fail: a server that belongs to no cluster yet could have accepted forged
        // entries. Input from the network must never crash a release build.
        debug_assert_eq!(
            self.log().last().index,
            Index::ZERO,
            "only a member without a log starts a cluster"
        );
        self.node.begin_term(self.term().next());
        self.node.vote_for(self.id());
        self.become_leader(Payload::Membership(membership.into()), now);
    }

    pub(crate) fn id(&self) -> MemberId {
        self.node.id
    }

    pub(crate) fn term(&self) -> Term {
        self.node.term()
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(crate) fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    pub(crate) fn log(&self) -> &Log {
        self.node.log()
    }

    pub(crate) fn commit(&self) -> Index {
        self.node.commit()
    }

    /// Returns the index up to which this member's log has been synced to its disk.
    pub(crate) fn durable(&self) -> Index {
        self.node.writes.durable()
    }

    /// Returns how long the disk has gone without completing a write while one was in flight.
    pub(crate) fn disk_stalled_for(&self) -> Duration {
        self.node.writes.stalled_for()
    }

    /// Returns the last membership that is known to be committed.
    pub(crate) fn committed_membership(&self) -> &Arc<Membership> {
        self.node.committed_membership()
    }

    /// Returns whether this member is up to date with the cluster. That is the case if its commit
    /// index includes an entry of the current term, and has reached the commit index that the
    /// leader last announced.
    pub(crate) fn is_caught_up(&self) -> bool {
        let has_reached_leader = match &self.role {
            Role::Follower(follower) => {
                (Index(1)..=self.commit()).contains(&follower.leader_commit())
            }
            Role::Candidate(_) => false,
            Role::Leader(_) => true,
        };
        has_reached_leader && self.node.has_committed_in_term()
    }

    /// Returns the progress of each follower, if this member leads.
    pub(crate) fn progress(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.as_leader().into_iter().flat_map(Leader::progress)
    }

    fn as_leader(&self) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    /// Returns whether this member has started a cluster, but its first entry is not durable yet.
    ///
    /// The member sends no messages until that entry is durable. A crash before then would make it
    /// forget the cluster, so it could bootstrap again and lead the first term a second time. Other
    /// members could then receive two different entries with the same term and index.
    fn is_bootstrapping(&self) -> bool {
        self.is_leader() && self.durable() == Index::ZERO
    }
}

/// Input and output.
impl Raft {
    /// Handles a message. It may be late, repeated or out of order. An invalid message is dropped.
    pub(crate) fn handle_message(&mut self, from: MemberId, message: Message) {
        if !self.admits(from, &message) {
            return;
        }
        let Message { term, body } = message;
        if term > self.term() + MAX_TERM_STEP {
            // The message's term is implausibly far ahead. Raise this member's term by only
            // `MAX_TERM_STEP`, so that one forged message cannot exhaust the term counter. A member
            // that really is this far behind catches up in several steps. A member that has a
            // leader ignores the message altogether.
            if self.leader().is_none() {
                self.become_follower(self.term() + MAX_TERM_STEP);
            }
            return;
        }
        // Terms are Raft's logical clock: a member that sees a later term is out of date, so it
        // adopts that term and becomes a follower (§3.3). A `RequestVote` is the exception, because
        // a candidate must not depose a leader that is still alive (§4.2.3). For that message,
        // `handle_request_vote` decides whether to adopt the term.
        if term > self.term() && !matches!(body, Body::RequestVote { .. }) {
            self.become_follower(term);
        }
        match body {
            Body::RequestVote { kind, last, nonce } => {
                self.handle_request_vote(VoteRequest { candidate: from, term, kind, last, nonce });
            }
            Body::RequestVoteResponse { kind, term, nonce, is_granted } => {
                // Count only responses to requests that this process sent in this term.
                let is_current = term == self.term() && nonce == self.node.nonce;
                if is_current && is_granted {
                    self.handle_vote(from, kind);
                } else if is_current {
                    self.handle_refusal();
                }
            }
            // Accept a read index even if the response has an earlier term. The sender has verified
            // that it was the latest leader when the read began, so the index is valid even if the
            // sender has been deposed since.
            Body::ReadIndexResponse { id, index } => self.node.reads.confirm(id, index),
            _ if body.is_from_leader() => self.handle_leader_message(from, term, body),
            // A response of an earlier term says nothing about the sender's log in this term.
            _ if term < self.term() => {}
            // The remaining messages are meant for the leader. Any other role ignores them.
            _ => self.with_leader(|leader, node| leader.handle_message(node, from, &body)),
        }
    }

    /// Advances the timers by `elapsed`. Call this at the start of each turn, and at least once per
    /// heartbeat interval.
    pub(crate) fn tick(&mut self, elapsed: Duration) {
        self.node.writes.tick(elapsed);
        self.node.reads.tick(elapsed, self.node.config.election_timeout);
        if self.is_leader() {
            self.with_leader(|leader, node| leader.tick(node, elapsed));
            return;
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.tick(elapsed);
        }
        self.timer.tick(elapsed);
        if self.timer.has_expired() {
            self.handle_election_timeout();
        }
    }

    /// Records that all writes up to and including `number` are durable.
    pub(crate) fn handle_written(&mut self, number: WriteNumber) {
        let was_state_durable = self.node.is_state_durable();
        self.node.writes.complete(number);
        if !was_state_durable {
            // This member has been waiting for its new term or vote to reach the disk. Restart the
            // election timer, so that the time spent on a slow write does not count against the
            // election. Also count the votes again: a candidate cannot win until its own vote is
            // durable, so this write may have completed its victory.
            self.timer.reset();
            self.tally_votes();
        }
        // The leader's own disk counts towards the quorum, so this write may commit entries.
        self.with_leader(Leader::advance_commit);
    }

    /// Handles the transport's report that a peer is down. If that peer is this member's leader,
    /// this member campaigns soon, instead of waiting for the whole election timeout.
    ///
    /// A false report is harmless. If the leader is in fact alive, the other voters still hear from
    /// it, and refuse this member's `PreVote`.
    pub(crate) fn handle_peer_down(&mut self, id: MemberId) {
        match &self.role {
            Role::Follower(follower) if follower.leader() == Some(id) => {
                self.become_follower(self.term());
                self.timer.shorten();
            }
            _ => self.handle_loss(id),
        }
    }

    /// Handles the transport's report that a packet to a peer may have been lost. A leader stops
    /// sending entries to that peer until it knows which entries have arrived. Other roles ignore
    /// the report.
    pub(crate) fn handle_loss(&mut self, id: MemberId) {
        self.with_leader(|leader, _| leader.handle_loss(id));
    }

    /// Returns the time that remains until the caller must call [`tick`](Self::tick) again.
    pub(crate) fn poll_timeout(&self) -> Duration {
        if self.is_bootstrapping() {
            return self.node.config.heartbeat_interval();
        }
        match self.as_leader() {
            Some(leader) => leader.poll_timeout(),
            None => self.timer.remaining(),
        }
    }

    /// Returns the work that has arisen since the last call.
    pub(crate) fn poll_output(&mut self) -> Output {
        if !self.is_bootstrapping() {
            self.request_read_index();
            self.with_leader(Leader::send_messages);
        }
        self.node.assert_invariants();
        Output {
            write: self.node.poll_write(),
            messages: self.node.take_messages(),
            violation: self.violation.take(),
        }
    }

    /// Returns whether a message may be processed at all: it is well formed, and comes from an
    /// acceptable sender.
    fn admits(&self, from: MemberId, message: &Message) -> bool {
        // Accept messages from leaders and candidates even if they are not in this member's
        // membership, because this member's log may lack the entry that added them (§4.1). All
        // other messages must come from a known member. In particular, a member whose log is still
        // empty must not accept a `ReadIndexResponse`, because it might later join a different
        // cluster, where that read index would be meaningless.
        let may_send = message.body.is_from_leader()
            || matches!(message.body, Body::RequestVote { .. })
            || self.log().membership().members.contains_key(&from);
        may_send && from != self.id() && message.is_valid() && !self.is_bootstrapping()
    }

    /// Handles a message that only a leader sends. The sender claims to be the leader of `term`
    /// (§3.3 and §3.4).
    fn handle_leader_message(&mut self, from: MemberId, term: Term, body: Body) {
        if term < self.term() {
            // The sender is a deposed leader. Respond with the current term, so that the sender
            // steps down.
            self.node.send(from, Body::StaleTerm);
            return;
        }
        match self.leader() {
            Some(leader) if leader != from => {
                self.report(Violation::TwoLeaders { term, first: leader, second: from });
                return;
            }
            Some(_) => {}
            None => {
                // This member had no leader, so it now follows the sender. If this member was a
                // candidate, it has lost the election (§3.4). Any reads that are still unconfirmed
                // must be requested again from the new leader.
                self.role = Role::Follower(Follower::of(from));
                self.node.reads.retry();
            }
        }
        // Any message from the leader shows that it is alive, and so postpones the next election.
        self.timer.handle_leader();
        if body == Body::TimeoutNow {
            // The leader is handing over to this member, so skip the `PreVote` and start the
            // election (§3.10).
            self.campaign(VoteKind::Transfer);
        } else if let Role::Follower(follower) = &mut self.role {
            let result = follower.handle_message(&mut self.node, from, body);
            if let Err(violation) = result {
                self.report(violation);
            }
        }
    }

    fn report(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Sends a request to the leader, or handles it directly if this member is the leader.
    fn send_to_leader(&mut self, leader: MemberId, body: Body) {
        if leader == self.id() {
            self.with_leader(|own, node| own.handle_message(node, leader, &body));
        } else {
            self.node.send(leader, body);
        }
    }

    /// Runs `action` if this member is the leader and has finished bootstrapping. Afterwards,
    /// checks whether the leader must step down.
    fn with_leader(&mut self, action: impl FnOnce(&mut Leader, &mut Node)) {
        if self.is_bootstrapping() {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        action(leader, &mut self.node);
        if leader.must_step_down(&self.node) {
            // Ask the follower with the most entries to campaign at once, so that the cluster need
            // not wait for an election timeout.
            if let Some(successor) = leader.successor(&self.node) {
                self.node.send(successor, Body::TimeoutNow);
            }
            self.become_follower(self.term());
        }
    }
}

/// Elections: the transitions between the roles (§3.4, figure 3.3).
impl Raft {
    /// Becomes a follower without a leader. Enters `term` if that is later than the current one.
    fn become_follower(&mut self, term: Term) {
        if term > self.term() {
            self.node.begin_term(term);
            self.timer.handle_new_term();
        }
        self.role = Role::Follower(Follower::default());
        self.timer.reset();
    }

    /// Becomes the leader, and appends `first` as the first entry of the term.
    ///
    /// A new leader appends an entry at once, without waiting for a command. This is because it
    /// must commit an entry of its own term before it can commit entries of earlier terms (§3.6.2)
    /// or serve reads (§6.4).
    fn become_leader(&mut self, first: Payload, now: Timestamp) {
        self.node.append(first, now);
        self.node.reads.retry();
        self.role = Role::Leader(Leader::new(&self.node));
        self.timer.handle_leader();
    }

    /// Begins a `PreVote` (§9.6), because the election timer has expired.
    ///
    /// A `PreVote` asks the voters whether this member could win, without raising any term. A
    /// member that is cut off from the others therefore does not keep raising its term, and does
    /// not depose the leader when it returns. A member that is already a candidate keeps the real
    /// votes that it has received in this term.
    fn handle_election_timeout(&mut self) {
        if self.is_candidate() {
            self.timer.reset();
        } else {
            self.become_follower(self.term());
        }
        if self.node.may_be_voter() {
            self.campaign(VoteKind::PreVote);
        }
    }

    /// Asks the voters for their votes. A real election begins a new term, with the candidate's own
    /// vote (§3.4).
    fn campaign(&mut self, kind: VoteKind) {
        let is_member = self.log().membership().members.contains_key(&self.id());
        if !is_member && !self.node.may_be_voter() {
            return;
        }
        if self.node.is_disk_busy() {
            // Postpone the campaign briefly, because the disk is stalled or is still writing an
            // earlier term or vote. If this member campaigned now, it could collect the votes of
            // the others and still be unable to lead, because a candidate cannot win until its own
            // vote is durable.
            self.timer.shorten();
            return;
        }
        if kind != VoteKind::PreVote {
            self.become_follower(self.term().next());
            self.node.vote_for(self.id());
        }
        let mut candidate = match &mut self.role {
            Role::Candidate(candidate) => std::mem::take(candidate),
            _ => Candidate::default(),
        };
        candidate.request_votes(&mut self.node, kind);
        self.role = Role::Candidate(candidate);
        // Count the votes right away. If this member is the only voter, its own vote is a quorum,
        // and no response will ever arrive to trigger the count.
        self.tally_votes();
    }

    /// Answers a candidate's request for a vote or a `PreVote`.
    ///
    /// A member that has recently heard from a leader refuses, and does not adopt the candidate's
    /// term. Otherwise a server that no longer gets heartbeats, such as a removed one, could depose
    /// a healthy leader (§4.2.3). A leadership transfer is exempt, because the leader itself asked
    /// for that election.
    fn handle_request_vote(&mut self, request: VoteRequest) {
        let is_disruptive = self.hears_leader() && request.kind != VoteKind::Transfer;
        if request.term < self.term() || is_disruptive {
            request.refuse(&mut self.node);
            return;
        }
        if request.kind == VoteKind::PreVote {
            self.handle_pre_vote(request);
            return;
        }
        if request.term > self.term() {
            self.become_follower(request.term);
        }
        let answer = request.answer(&mut self.node);
        if answer == VoteDecision::NewVote {
            // Granting a vote restarts the election timer and ends any `PreVote` of this member, so
            // that the candidate gets a whole timeout to win.
            self.become_follower(request.term);
        }
    }

    /// Tells a candidate whether it would get this member's vote in the next term (§9.6). The
    /// answer is not binding: this member may grant a `PreVote` to several candidates.
    fn handle_pre_vote(&mut self, request: VoteRequest) {
        if !request.is_up_to_date(&self.node) {
            // The candidate's log is behind this member's, so the `PreVote` is refused below.
            //
            // If this member is a learner (a non-voting member), it also starts a `PreVote` of its
            // own, to break a possible deadlock. Candidates ask only voters, so the candidate's log
            // must list this member as a voter. That happens if the candidate still has an entry
            // that promoted this member, and a later leader has discarded that entry. The candidate
            // may then need this member's vote but never get it, in which case no voter can win an
            // election.
            //
            // The learner can win instead, and steps down after its first commit. This is safe
            // because, like any other candidate, the learner needs the votes of a quorum of the
            // voters.
            if !self.node.may_be_voter() && !self.is_candidate() {
                self.campaign(VoteKind::PreVote);
            }
            request.refuse(&mut self.node);
            return;
        }
        if self.node.is_disk_busy() {
            // Refuse, because this member's disk is too busy to store a real vote in time. If this
            // member granted the `PreVote`, the candidate would start one election after another,
            // each in a new term, without ever getting the vote.
            request.refuse(&mut self.node);
            return;
        }
        // On slow links, two members often campaign at the same time. If both went on to a real
        // election, they could split the vote. To avoid that, both compare their logs and ids in
        // the same way (`outranks`), and the member that ranks lower abandons its own `PreVote`.
        if let Role::Candidate(candidate) = &mut self.role
            && request.outranks(&self.node)
            && candidate.may_yield()
        {
            candidate.yield_to_rival();
            self.timer.reset();
        }
        request.grant_pre_vote(&mut self.node);
    }

    /// Counts a granted vote or `PreVote`.
    fn handle_vote(&mut self, from: MemberId, kind: VoteKind) {
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.record(kind, from);
            self.tally_votes();
        }
    }

    /// Handles a refusal from a voter. If this candidate is in a `PreVote`, it shortens its
    /// election timer to try again soon. The voter may simply not have noticed yet that the leader
    /// is gone, and may grant the next request.
    fn handle_refusal(&mut self) {
        if matches!(&self.role, Role::Candidate(candidate) if candidate.is_in_pre_vote()) {
            self.timer.shorten();
        }
    }

    /// Counts a candidate's votes. A candidate that has won the election becomes the leader, and a
    /// candidate that has won the `PreVote` starts the real election.
    fn tally_votes(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        if candidate.has_won(&self.node) {
            self.become_leader(Payload::Noop, self.log().last_time());
        } else if candidate.has_won_pre_vote(&self.node) {
            self.campaign(VoteKind::Vote);
        }
    }

    /// Returns whether this member is the leader, or has heard from the leader within the minimum
    /// election timeout. Candidates must not disrupt such a leader (§4.2.3).
    fn hears_leader(&self) -> bool {
        match &self.role {
            Role::Follower(follower) => {
                follower.has_heard_within(self.node.config.election_timeout)
            }
            Role::Candidate(_) => false,
            Role::Leader(_) => true,
        }
    }
}

/// Proposals, membership changes, reads and leadership transfers.
impl Raft {
    /// Returns whether this member leads, and is not about to step down.
    pub(crate) fn accepts_proposals(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.accepts_proposals(&self.node))
    }

    /// Appends an entry, and returns its index. The caller must first check that this member
    /// [accepts proposals](Self::accepts_proposals).
    pub(crate) fn propose(&mut self, payload: Payload, now: Timestamp) -> Index {
        assert!(self.is_leader(), "only a leader appends entries");
        assert!(!matches!(payload, Payload::Membership(_)), "a membership has rules of its own");
        self.node.append(payload, now)
    }

    /// Returns whether this leader may append a membership change now.
    ///
    /// The previous change must be committed, so that only one change is in progress at a time
    /// (§4.1).
    ///
    /// The leader must also have committed an entry of its own term. Until then, another member's
    /// log may hold an uncommitted change from an earlier leader, and that old change could still
    /// take effect. A quorum under the old change need not overlap with a quorum under the new
    /// change, so two leaders could commit conflicting entries (Ongaro on raft-dev, July 2015).
    pub(crate) fn can_change_membership(&self) -> bool {
        self.accepts_proposals() && self.node.is_membership_settled()
    }

    /// Appends a membership, and returns its index. Returns `None` if the change affects several
    /// voters, removes the last voter, or is not allowed yet.
    ///
    /// The new membership takes effect as soon as it is appended, even before it is committed. It
    /// differs from the previous membership in at most one voter, so every new quorum overlaps
    /// every previous quorum (§4.1). Still older memberships do not matter, because
    /// [`Self::can_change_membership`] ensures that they can no longer elect a leader or commit an
    /// entry.
    pub(crate) fn change_membership(&mut self, next: Membership, now: Timestamp) -> Option<Index> {
        let is_single_change = self.log().membership().is_single_change_to(&next);
        let has_voter = next.voters().next().is_some();
        if !is_single_change || !has_voter || !self.can_change_membership() {
            return None;
        }
        let index = self.node.append(Payload::Membership(next.into()), now);
        self.with_leader(|leader, node| leader.track_members(node));
        Some(index)
    }

    /// Begins a linearizable read (§6.4), and returns its number.
    pub(crate) fn read_index(&mut self) -> ReadNumber {
        self.node.reads.begin()
    }

    /// Returns the last read that a leader confirmed.
    pub(crate) fn confirmed_read(&self) -> ConfirmedRead {
        self.node.reads.confirmed()
    }

    /// Asks the leader to transfer its leadership (§3.10). If the transfer times out, the leader
    /// continues.
    pub(crate) fn transfer_leadership(&mut self, to: MemberId) {
        if let Some(leader) = self.leader() {
            self.send_to_leader(leader, Body::TransferLeader { to });
        }
    }

    /// Sends the leader one `ReadIndex` request for all reads that have begun since the last
    /// request.
    fn request_read_index(&mut self) {
        let Some(leader) = self.leader() else { return };
        if let Some(id) = self.node.reads.poll_request() {
            self.send_to_leader(leader, Body::ReadIndex { id });
        }
    }
}

/// Snapshots (§5.1), and the entries that they replace. The caller writes, reads and transfers
/// them.
impl Raft {
    /// Returns, for each follower that is behind the log in memory, which entries the caller should
    /// read from the disk. Pass the entries that were read to [`Self::handle_history`].
    pub(crate) fn wanted_entries(&self) -> impl Iterator<Item = WantedEntries> {
        let bytes = self.node.config.max_inflight_bytes / 2;
        self.progress().filter_map(move |(follower, progress)| {
            let after = progress.wants_entries_after(&self.node)?;
            Some(WantedEntries { follower, after, bytes })
        })
    }

    /// Sends a follower the entries that the caller has read from the disk in response to `wanted`.
    /// The caller passes an empty `entries` if it could not find them, in which case the follower
    /// needs a snapshot.
    pub(crate) fn handle_history(&mut self, wanted: WantedEntries, entries: &[LogEntry]) {
        if entries.is_empty() {
            self.node.forget_history_up_to(wanted.after);
        }
        self.with_leader(|leader, node| leader.send_history(node, wanted.follower, entries));
    }

    /// Records that the follower `id` has installed a snapshot that ends at `index`, so that the
    /// leader can resume replication from there.
    pub(crate) fn handle_snapshot_sent(&mut self, id: MemberId, index: Index) {
        let index = index.min(self.commit());
        self.with_leader(|leader, _| leader.handle_snapshot_sent(id, index));
    }

    /// Returns whether this member should install a snapshot whose last entry is `last`. It should
    /// if that entry is beyond the commit index and is missing from the log. A snapshot with an
    /// implausibly high index or term is rejected.
    pub(crate) fn needs_snapshot(&self, last: LogId) -> bool {
        let is_valid = last.index <= MAX_INDEX && last.term <= self.term() + MAX_TERM_STEP;
        is_valid && last.index > self.commit() && !self.log().matches(last)
    }

    /// Installs a snapshot. The caller must have made the snapshot durable, and must have checked
    /// that this member [needs](Self::needs_snapshot) it. `log` is an empty log that starts at the
    /// snapshot's last entry.
    pub(crate) fn install_snapshot(&mut self, log: Log) {
        let last = log.start();
        // Become a follower first, for two reasons. First, the snapshot may come from a later term,
        // which this member must adopt because no entry in its log may have a later term than the
        // current one. Second, only a follower may replace its log: a leader may only append, and a
        // candidate received its votes on the basis of its present log.
        if last.term > self.term() || !matches!(self.role, Role::Follower(_)) {
            self.become_follower(last.term);
        }
        self.node.install_snapshot(log);
    }

    /// Drops the oldest entries from memory until the log is no larger than `keep_bytes`, but never
    /// drops an entry after the index `to`. The caller must have a snapshot that covers the log up
    /// to `to`. Keeping some old entries lets slow followers catch up without a snapshot.
    pub(crate) fn compact(&mut self, to: Index, keep_bytes: usize) {
        // First send the entries that the leader has held back for batching. Otherwise those
        // entries could be dropped from memory before they are sent, and even a fast follower would
        // have to catch up from the disk or from a snapshot.
        self.with_leader(Leader::flush);
        self.node.compact(to, keep_bytes);
    }
}
