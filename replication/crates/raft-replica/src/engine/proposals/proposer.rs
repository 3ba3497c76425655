//! Opens the session of this process, and tracks its commands until they are committed.
//!
//! - The batch at position `n` of `pending` has the sequence number `committed + n + 1`. A batch is
//!   removed from the front when it is committed, and from the back only if it was never sent. A
//!   sequence number that a leader has seen therefore always refers to the same batch.
//! - `sent <= ever_sent <= pending.len()`, because a retransmission lowers only `sent`.
//! - `answered <= committed`, because the state machine applies only committed batches.

use std::collections::VecDeque;
use std::time::Duration;

use crate::engine::packet::{Proposal, ProposedCommands, Retransmit};
use crate::engine::refusal::{GateChange, Refusal};
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::entry::{CommandBatch, OpenSession};
use crate::id::{SessionId, Term};
use crate::machine::Sessions;

/// Sends this process's commands to the leader, and limits the bytes in flight with a sliding
/// window. The proposer retransmits only when the leader reports a missing batch, and then resends
/// everything from that batch on (go-back-N).
#[derive(Debug)]
pub(in crate::engine) struct Proposer {
    settings: Settings,
    session: SessionId,
    /// The `VERSION` of the program.
    version: u32,
    state: State,
    /// The sequence number of the last committed batch.
    committed: u64,
    /// The batches that are not committed yet, oldest first. `pending_commands` is the number of
    /// commands in them.
    pending: VecDeque<CommandBatch>,
    pending_commands: usize,
    /// How many of the pending batches are in flight. A retransmission lowers this number.
    sent: usize,
    /// How many of the pending batches have been sent at least once. The batches after them cannot
    /// be in any server's log, so it is still safe to reject their commands.
    ever_sent: usize,
    /// The reason for rejecting new commands that `poll_gate` last reported to the application's
    /// command queue, or `None` if commands are being accepted.
    refusal: Option<Refusal>,
    in_flight_bytes: usize,
    attempt: u64,
    /// The sequence number of the last batch whose responses this process has received.
    answered: u64,
    /// The leader's term at the last call of `poll_proposal`, which uses it to detect a leader
    /// change.
    term: Term,
    /// Expires when nothing has been sent or committed for a while. What the proposer sends then
    /// depends on its state. If the session is not open yet, it repeats `OpenSession`. If batches
    /// are in flight, it asks the leader whether any were lost. Otherwise it acknowledges the
    /// responses that it has received.
    timer: Timer,
}

#[derive(Debug)]
enum State {
    Opening(OpenSession),
    /// The session is open. `acknowledged` is the sequence number of the last batch for which this
    /// process has confirmed, in a committed entry, that it received the responses.
    Open {
        acknowledged: u64,
    },
    /// The session was replaced or removed. The pending commands cannot be retried in a new
    /// session, because they may already have been applied.
    Ended,
}

impl Proposer {
    pub(in crate::engine) fn new(open: OpenSession, settings: Settings) -> Self {
        Self {
            settings,
            session: open.session,
            version: open.version,
            state: State::Opening(open),
            committed: 0,
            pending: VecDeque::new(),
            pending_commands: 0,
            sent: 0,
            ever_sent: 0,
            refusal: None,
            in_flight_bytes: 0,
            attempt: 0,
            answered: 0,
            term: Term::ZERO,
            timer: Timer::default(),
        }
    }

    pub(in crate::engine) fn session(&self) -> SessionId {
        self.session
    }

    pub(in crate::engine) fn version(&self) -> u32 {
        self.version
    }

    pub(in crate::engine) fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    pub(in crate::engine) fn is_opening(&self) -> bool {
        matches!(self.state, State::Opening(_))
    }

    /// Returns how many commands are not committed.
    pub(in crate::engine) fn pending(&self) -> usize {
        self.pending_commands
    }

    pub(in crate::engine) fn push(&mut self, batch: CommandBatch) {
        self.pending_commands += usize::from(batch.count());
        self.pending.push_back(batch);
    }

    /// Returns an instruction for the application's command queue if `refusal`, the reason to
    /// reject commands, has changed since the last call. The instruction tells the queue to start
    /// or stop rejecting commands. When the queue must start, the proposer also removes the batches
    /// that it has never sent to a leader and includes them in the result, so that the queue can
    /// reject those commands too.
    pub(in crate::engine) fn poll_gate(&mut self, refusal: Option<Refusal>) -> Option<GateChange> {
        if self.refusal == refusal {
            return None;
        }
        self.refusal = refusal;
        let mut withdrawn = Vec::new();
        if refusal.is_some() {
            assert!(self.sent <= self.ever_sent, "a refused command could still be applied");
            withdrawn.extend(self.pending.drain(self.ever_sent..));
        }
        for batch in &withdrawn {
            self.pending_commands -= usize::from(batch.count());
        }
        Some(GateChange { refusal, withdrawn })
    }

    pub(in crate::engine) fn tick(&mut self, elapsed: Duration) {
        self.timer.tick(elapsed);
    }

    pub(in crate::engine) fn handle_answered(&mut self, sequence: u64) {
        self.answered = sequence;
    }

    /// Drops the batches that are now committed, and notices when the session opens or ends.
    /// `sessions` is the session table as of the last committed entry.
    pub(in crate::engine) fn handle_committed(&mut self, sessions: &Sessions) {
        let proposed = self.committed + self.pending.len() as u64;
        match (sessions.get(self.session), &mut self.state) {
            (Some(session), State::Opening(_) | State::Open { .. }) if session.last <= proposed => {
                self.state = State::Open { acknowledged: session.acknowledged };
                while self.committed < session.last {
                    self.commit_next();
                }
            }
            (None, State::Opening(open)) => {
                let current = sessions.of(self.session.member).map(|session| session.id);
                if open.replaces != current {
                    open.replaces = current;
                    self.timer = Timer::default();
                }
            }
            _ => self.state = State::Ended,
        }
    }

    fn commit_next(&mut self) {
        self.committed += 1;
        let Some(batch) = self.pending.pop_front() else { return };
        self.pending_commands -= usize::from(batch.count());
        self.ever_sent = self.ever_sent.saturating_sub(1);
        if self.sent > 0 {
            self.sent -= 1;
            self.in_flight_bytes -= batch.size();
        }
        // If no more batches are in flight, the timer's only job is to trigger an `Acknowledge`
        // entry for the responses. Use a longer timeout in that case, because the application's
        // next command usually comes first and carries the acknowledgement, which saves a log
        // entry.
        self.timer = Timer::after(match self.sent {
            0 => self.settings.peer_timeout(),
            _ => self.settings.heartbeat_interval(),
        });
    }

    pub(in crate::engine) fn handle_retransmit(&mut self, request: Retransmit) {
        if request.session != self.session || request.attempt != self.attempt {
            return;
        }
        let arrived = usize::try_from(request.last.saturating_sub(self.committed));
        self.attempt += 1;
        self.sent = self.sent.min(arrived.unwrap_or(usize::MAX));
        self.in_flight_bytes = self.pending.range(..self.sent).map(CommandBatch::size).sum();
    }

    /// Returns the next proposal to send to the current leader, whose term is `term`. After a
    /// leader change, the proposer does not wait for its retry timer, because the new leader may
    /// lack proposals that were sent to the old one.
    pub(in crate::engine) fn poll_proposal(&mut self, term: Term) -> Option<Proposal> {
        let is_due = self.term != term || self.timer.has_expired();
        self.term = term;
        let proposal = match &self.state {
            State::Opening(open) if is_due => Proposal::OpenSession(open.clone()),
            &State::Open { acknowledged } => {
                let commands = self.next_commands();
                if !commands.commands.is_empty() || is_due && self.sent > 0 {
                    Proposal::Commands(commands)
                } else if is_due && acknowledged < self.answered {
                    Proposal::Acknowledge { session: self.session, sequence: self.answered }
                } else {
                    return None;
                }
            }
            State::Opening(_) | State::Ended => return None,
        };
        self.timer = Timer::after(self.settings.heartbeat_interval());
        Some(proposal)
    }

    /// Returns the next batches to send, and counts them as sent. It takes as many as fit into one
    /// packet without exceeding the limit on bytes in flight. A single batch that is larger than
    /// one of these limits is sent on its own.
    fn next_commands(&mut self) -> ProposedCommands {
        let previous = self.committed + self.sent as u64;
        let mut commands = Vec::new();
        let mut packet_bytes = 0;
        for batch in self.pending.range(self.sent..) {
            let fits = |used, limit| used == 0 || used + batch.size() <= limit;
            if !fits(packet_bytes, self.settings.raft.max_append_bytes)
                || !fits(self.in_flight_bytes, self.settings.raft.max_inflight_bytes)
            {
                break;
            }
            packet_bytes += batch.size();
            self.in_flight_bytes += batch.size();
            commands.push(batch.clone());
        }
        self.sent += commands.len();
        self.ever_sent = self.ever_sent.max(self.sent);
        let Self { session, attempt, answered: acknowledged, .. } = *self;
        ProposedCommands { session, attempt, previous, acknowledged, commands }
    }
}

#[cfg(test)]
impl Proposer {
    pub(in crate::engine) fn check_invariants(&self) {
        assert!(self.sent <= self.ever_sent, "a batch in flight counts as never sent");
        assert!(self.ever_sent <= self.pending.len(), "a batch that was sent is lost");
        let commands: usize = self.pending.iter().map(|batch| usize::from(batch.count())).sum();
        assert_eq!(self.pending_commands, commands, "the count of pending commands is wrong");
        let bytes: usize = self.pending.range(..self.sent).map(CommandBatch::size).sum();
        assert_eq!(self.in_flight_bytes, bytes, "the window leaks");
        let fits = bytes <= self.settings.raft.max_inflight_bytes;
        assert!(fits || self.sent == 1, "{} batches exceed the window", self.sent);
        if self.is_opening() {
            assert_eq!(self.ever_sent, 0, "a batch was sent before its session was open");
        }
    }

    /// Checks that this proposer agrees with the session table as of the last committed entry.
    /// These checks are separate from `check_invariants` because they hold only if no one forges
    /// proposals for this process's session.
    pub(in crate::engine) fn check_session(&self, sessions: &Sessions) {
        let last = sessions.get(self.session).map_or(0, |session| session.last);
        assert_eq!(self.committed, last, "the proposer and the log count different batches");
        assert!(self.answered <= self.committed, "an uncommitted batch was answered");
        if let State::Open { acknowledged } = self.state {
            assert!(acknowledged <= self.answered, "the others may drop an awaited response");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::election_timeouts;
    use crate::entry::{ENTRY_OVERHEAD, INDEX_OVERHEAD, Payload};
    use crate::id::MemberId;
    use crate::membership::tests::voters;

    const OWN: SessionId = SessionId { member: MemberId(1), nonce: 7 };
    const OTHER: SessionId = SessionId { nonce: 8, ..OWN };

    /// Returns the table after a session committed `count` commands.
    fn committed(session: SessionId, count: u64) -> Sessions {
        let mut sessions = Sessions::default();
        sessions.apply(&Payload::Membership(voters(&[1]).into()));
        sessions.apply(&Payload::OpenSession(OpenSession::of(session, None).into()));
        for sequence in 1..=count {
            sessions.apply(&Payload::command(session, sequence, ""));
        }
        sessions
    }

    /// Returns an open session with commands. Two of them fit into a packet, and three into the
    /// window.
    fn proposer(commands: usize) -> Proposer {
        let mut settings = Settings::default();
        settings.raft.max_append_bytes = 2 * (ENTRY_OVERHEAD + INDEX_OVERHEAD + 50);
        settings.raft.max_inflight_bytes = 3 * (ENTRY_OVERHEAD + INDEX_OVERHEAD + 50);
        let mut proposer = Proposer::new(OpenSession::of(OWN, None), settings);
        for _ in 0..commands {
            proposer.push(vec![0; 50].into());
        }
        proposer.handle_committed(&committed(OWN, 0));
        proposer
    }

    /// Returns the previous sequence number and the number of commands of each packet.
    fn packets(proposer: &mut Proposer, term: u64) -> Vec<(u64, usize)> {
        let summarize = |proposal| match proposal {
            Proposal::Commands(ProposedCommands { previous, commands, .. }) => {
                (previous, commands.len())
            }
            other => panic!("unexpected {other:?}"),
        };
        std::iter::from_fn(|| proposer.poll_proposal(Term(term))).take(10).map(summarize).collect()
    }

    #[test]
    fn commands_wait_for_the_opening_which_names_the_current_session() {
        let mut proposer = Proposer::new(OpenSession::of(OWN, None), Settings::default());
        let open = |replaces| Some(Proposal::OpenSession(OpenSession::of(OWN, replaces)));
        proposer.push("".into());
        assert_eq!(proposer.poll_proposal(Term(1)), open(None));
        for expected in [open(Some(OTHER)), None] {
            proposer.handle_committed(&committed(OTHER, 5));
            assert_eq!(proposer.poll_proposal(Term(1)), expected);
        }
        proposer.tick(election_timeouts(1));
        assert_eq!(proposer.poll_proposal(Term(1)), open(Some(OTHER)));
    }

    #[test]
    fn the_window_slides_with_each_commit_and_a_large_command_travels_alone() {
        let mut proposer = proposer(5);
        proposer.push(vec![0; 2_000].into());
        assert_eq!(packets(&mut proposer, 1), [(0, 2), (2, 1)]);
        for (count, previous, pending) in [(1, 3, 5), (4, 4, 2), (5, 5, 1)] {
            proposer.handle_committed(&committed(OWN, count));
            assert_eq!(packets(&mut proposer, 1), [(previous, 1)]);
            assert_eq!(proposer.pending(), pending);
        }
    }

    #[test]
    fn a_timeout_or_a_new_leader_causes_only_an_empty_proposal() {
        let mut proposer = proposer(2);
        packets(&mut proposer, 1);
        assert_eq!(packets(&mut proposer, 2), [(2, 0)]);
        proposer.handle_committed(&committed(OWN, 1));
        proposer.tick(election_timeouts(1));
        assert_eq!(packets(&mut proposer, 2), [(2, 0)]);
    }

    #[test]
    fn a_batch_that_waits_for_its_retransmission_is_not_withdrawn() {
        let mut proposer = proposer(5);
        packets(&mut proposer, 1);
        proposer.handle_retransmit(Retransmit { session: OWN, attempt: 0, last: 0 });
        proposer.handle_committed(&committed(OWN, 1));
        let change = proposer.poll_gate(Some(Refusal::NoSpace)).unwrap();
        assert_eq!(change.withdrawn.len(), 2);
        assert_eq!(proposer.pending(), 2);
    }

    #[test]
    fn a_gap_causes_one_retransmission_of_the_uncommitted_commands() {
        let mut proposer = proposer(3);
        packets(&mut proposer, 1);
        for (session, expected) in [(OTHER, vec![]), (OWN, vec![(1, 2)]), (OWN, vec![])] {
            proposer.handle_retransmit(Retransmit { session, attempt: 0, last: 1 });
            assert_eq!(packets(&mut proposer, 1), expected);
        }
        proposer.handle_retransmit(Retransmit { session: OWN, attempt: 1, last: 0 });
        proposer.handle_committed(&committed(OWN, 2));
        assert_eq!(packets(&mut proposer, 1), [(2, 1)]);
    }
}
