//! The commands of this server, until they are committed.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::consensus::log::Log;
use crate::engine::packet::Commands;
use crate::entry::{Command, LogEntry, Payload, SessionId};
use crate::rules::Rule;
use crate::sessions::Sessions;

/// How many bytes of commands are with the leader before the first one is committed.
///
/// The transport has room for this much to any server that is up, and may return more. The commands after a
/// returned one enter the log in vain, and are sent again. Such copies can fill the log after a failure.
const WINDOW: usize = 1 << 20;

/// The largest sum of the commands in a message, in bytes. A larger command travels alone.
const MESSAGE: usize = 256 << 10;

/// How long the server waits for a sent command to be committed before it sends it again.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long it waits after a message was lost.
const RETRY: Duration = Duration::from_millis(100);

/// A process numbers its commands from 1. They are committed in this order, without gaps.
#[derive(Clone, Debug)]
pub(crate) struct Proposals {
    session: SessionId,
    is_superseded: bool,
    /// All commands up to this number are committed.
    committed: u64,
    /// The commands after `committed`.
    pending: VecDeque<Bytes>,
    /// The responses to all commands up to this number have arrived.
    answered: u64,
    /// The leader that the commands are sent to, and its term.
    leader: Option<(Pid, u64)>,
    /// All commands up to this number were sent to this leader.
    sent: u64,
    /// The commands up to this number were sent before that, too.
    repeated: u64,
    /// The size of the sent commands that are not committed.
    in_flight: usize,
    /// When the commands are sent again, unless one is committed.
    patience: Duration,
}

impl Proposals {
    pub(crate) fn new(session: SessionId) -> Self {
        Self {
            session,
            is_superseded: false,
            committed: 0,
            pending: VecDeque::new(),
            answered: 0,
            leader: None,
            sent: 0,
            repeated: 0,
            in_flight: 0,
            patience: PATIENCE,
        }
    }

    pub(crate) fn session(&self) -> SessionId {
        self.session
    }

    /// Returns whether the cluster knows a later session of this data folder, and so skips this one.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    pub(crate) fn push(&mut self, command: Bytes) {
        self.pending.push_back(command);
    }

    /// Returns how many commands are not committed.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn note_answered(&mut self, number: u64) {
        self.answered = self.answered.max(number);
    }

    /// Notes a committed entry, in the order of the log.
    pub(crate) fn note_committed(&mut self, entry: &LogEntry) {
        let Payload::Command(Command { session, number, .. }) = &entry.payload else { return };
        if *session != self.session {
            self.is_superseded |=
                session.disk == self.session.disk && session.start > self.session.start;
            return;
        }
        if *number == self.committed + 1 {
            self.commit(*number);
        } else if *number > self.committed.max(self.repeated) {
            // A command before this one was lost on its way to the leader.
            self.note_lost();
        }
    }

    /// Returns whether a snapshot lacks responses that this process waits for. That happens only if the server
    /// was removed, and added again.
    pub(crate) fn misses_responses(&self, sessions: &Sessions) -> bool {
        sessions.dropped(self.session) > self.committed
    }

    /// Notes that a snapshot replaces the log.
    pub(crate) fn install(&mut self, sessions: &Sessions) {
        let latest = sessions.sessions.get(&self.session.disk);
        self.is_superseded |= latest.is_some_and(|latest| latest.start > self.session.start);
        self.commit(sessions.applied(self.session));
        self.leader = None;
    }

    fn commit(&mut self, number: u64) {
        while self.committed < number {
            self.committed += 1;
            let size = self.pending.pop_front().map_or(0, |command| command.len());
            if self.committed <= self.sent {
                self.in_flight -= size;
            }
            self.patience = PATIENCE;
        }
        self.sent = self.sent.max(self.committed);
    }

    /// Returns the last number of this session in the log after an entry, if `last` was the last one
    /// before it. Sessions skip commands that do not follow the last one.
    fn next_number(&self, last: u64, entry: &LogEntry) -> u64 {
        match &entry.payload {
            Payload::Command(command)
                if command.session == self.session && command.number == last + 1 =>
            {
                command.number
            }
            _ => last,
        }
    }

    pub(crate) fn advance(&mut self, elapsed: Duration) {
        if self.sent > self.committed && !Rule::ResendCommands.is_off() {
            self.patience = self.patience.saturating_sub(elapsed);
            if self.patience.is_zero() {
                self.leader = None;
                self.patience = PATIENCE;
            }
        }
    }

    /// Notes that a message with commands has not reached the leader.
    pub(crate) fn note_lost(&mut self) {
        self.patience = self.patience.min(RETRY);
    }

    /// Chooses the leader that gets the commands. `log` has an entry of the leader's term, so it
    /// agrees with the leader's log. The commands that it does not have are sent again. `from` is
    /// the first entry that [`note_committed`](Self::note_committed) was not called with.
    pub(crate) fn follow(&mut self, leader: (Pid, u64), log: &Log, from: u64) {
        if self.leader == Some(leader) {
            return;
        }
        self.leader = Some(leader);
        self.repeated = self.repeated.max(self.sent);
        let in_log =
            log.from(from).fold(self.committed, |last, entry| self.next_number(last, entry));
        self.sent = in_log;
        let count = usize::try_from(in_log - self.committed).unwrap_or(usize::MAX);
        self.in_flight = self.pending.iter().take(count).map(Bytes::len).sum();
    }

    /// Returns the next commands for the leader, or `None` if enough are under way.
    pub(crate) fn next_message(&mut self) -> Option<Commands> {
        self.leader?;
        let skipped = usize::try_from(self.sent - self.committed).unwrap_or(usize::MAX);
        if skipped >= self.pending.len() || self.in_flight >= WINDOW {
            return None;
        }
        let mut size = 0;
        let fits = |command: &&Bytes| {
            let is_first = size == 0;
            size += command.len() + 16;
            is_first || size <= MESSAGE
        };
        let waiting = self.pending.range(skipped..);
        let commands: Vec<Bytes> = waiting.take_while(fits).cloned().collect();
        let first = self.sent + 1;
        self.sent += commands.len() as u64;
        self.in_flight += commands.iter().map(Bytes::len).sum::<usize>();
        Some(Commands { session: self.session, first, answered: self.answered, commands })
    }
}

impl Commands {
    /// Returns the commands as they enter the log.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = Command> {
        let Self { session, first, answered, commands } = self;
        (first..).zip(commands).map(move |(number, bytes)| Command {
            session,
            number,
            answered,
            bytes,
        })
    }
}
