//! A second, plain implementation of what the committed entries mean, by the rules in
//! `replication/docs/internals/replica.md`.
//!
//! Comparing the servers with each other cannot find a mistake that all of them make. The model
//! can, because it predicts each call of the state machine and the outcome of each command from the
//! log alone.

mod request_ids;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

use raft_cluster::Pid;

use self::request_ids::RequestIds;
use crate::RequestId;
use crate::entry::{self, LogEntry, OpenSession, Payload};
use crate::id::{Index, LogId, MemberId, SessionId};
use crate::machine::codec::decode_command;
use crate::machine::item::Item;
use crate::machine::{CommandOutcome, RequestLimits};
use crate::membership::{Key, Membership};
use crate::secret::{Callback, RandomFields};
use crate::tests::journal::{Command, Record};
use crate::timestamp::Timestamp;

/// The replicated state after an entry.
#[derive(Clone)]
pub(super) struct Model {
    limits: RequestLimits,
    /// All entries so far, including those of earlier clusters.
    log: Vec<LogEntry>,
    /// All commands so far, with their indexes in the log.
    commands: Vec<(Index, ListedCommand)>,
    pub index: Index,
    pub time: Timestamp,
    pub membership: Arc<Membership>,
    membership_index: Index,
    /// The version of the cluster.
    pub version: u32,
    /// The entry that last raised the version.
    pub version_index: Index,
    sessions: BTreeMap<MemberId, Session>,
    request_ids: RequestIds,
    pub journal: Vec<u64>,
    pub alarm: Option<SystemTime>,
    calls: Vec<Call>,
    /// The attempts of each process at each command of the journal, until the process receives
    /// their outcomes.
    attempts: BTreeMap<(SessionId, u64), VecDeque<Attempt>>,
}

#[derive(Clone)]
pub(super) struct Session {
    pub id: SessionId,
    pub version: u32,
    pub key: Option<Key>,
    /// All sessions of the member used the key from this entry on.
    pub key_index: Index,
    /// The entry that marked the session as diverged.
    pub mark: Option<Index>,
    /// How many commands of the session the log contains.
    pub commands: usize,
    batches: u64,
    acknowledged: u64,
}

/// The `Entry::index`, the time and the outcome of a command.
pub(super) type ListedCommand = (u64, SystemTime, CommandOutcome);

/// A call of `apply` or `on_deadline`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Call {
    token: u64,
    time: SystemTime,
    random: RandomFields,
    version: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub outcome: Outcome,
    /// How many commands the session had before the batch of this one.
    pub commands_before: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// This attempt or an earlier one appended a command to the journal.
    Applied {
        command: u64,
        response: Retention,
    },
    NotUpgraded(Vec<Pid>),
    Reused,
    Expired,
    WrongClock,
}

/// Whether the servers still store a response. Near the limit, that depends on the sizes of their
/// own responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Kept,
    Uncertain,
    Dropped,
}

impl Model {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self {
            limits,
            log: Vec::new(),
            commands: Vec::new(),
            index: Index::ZERO,
            time: Timestamp(0),
            membership: Arc::default(),
            membership_index: Index::ZERO,
            version: 0,
            version_index: Index::ZERO,
            sessions: BTreeMap::new(),
            request_ids: RequestIds::new(limits),
            journal: Vec::new(),
            alarm: None,
            calls: Vec::new(),
            attempts: BTreeMap::new(),
        }
    }

    pub(super) fn log(&self) -> &[LogEntry] {
        &self.log
    }

    /// Returns the state before an `Entry::index`, which may be in the middle of a batch.
    pub(super) fn before(&self, token: u64) -> Self {
        let mut model = Self::new(self.limits);
        for (entry, first) in self.entries_with_tokens() {
            let width = token.saturating_sub(first);
            if width >= entry.payload.width() {
                model.apply(entry);
            } else if let (Payload::Command(batch), 1..) = (&entry.payload, width) {
                let body = batch.body.select(&Vec::from_iter(0..width as usize)).unwrap();
                let id = LogId { index: entry.previous_index() + width, ..entry.id };
                let payload = Payload::Command(entry::Command { body, ..*batch });
                model.apply(&LogEntry { id, time: entry.time, payload });
            }
        }
        model
    }

    /// Returns the commands after an index of the log.
    pub(super) fn commands_after(&self, index: Index) -> Vec<ListedCommand> {
        let later = self.commands.iter().filter(|(other, _)| *other > index);
        later.map(|(_, command)| *command).collect()
    }

    /// Returns each entry with its first `Entry::index`.
    fn entries_with_tokens(&self) -> impl Iterator<Item = (&LogEntry, u64)> {
        let mut offset = 0;
        self.log.iter().map(move |entry| {
            offset = entry.origin().map_or(offset, |origin| origin.offset);
            (entry, entry.previous_index().next().0 + offset)
        })
    }

    /// Returns the `Entry::index` of the last entry, which applications use as a fencing token.
    pub(super) fn token(&self) -> u64 {
        self.index.0 + self.membership.origin.offset
    }

    pub(super) fn session_of(&self, member: MemberId) -> Option<&Session> {
        self.sessions.get(&member)
    }

    pub(super) fn session(&self, id: SessionId) -> Option<&Session> {
        self.session_of(id.member).filter(|session| session.id == id)
    }

    /// Returns whether an entry up to `index` marked the current session of a member.
    pub(super) fn is_marked_by(&self, member: MemberId, index: Index) -> bool {
        self.session_of(member).and_then(|session| session.mark).is_some_and(|mark| mark <= index)
    }

    pub(super) fn is_marked(&self, member: MemberId) -> bool {
        self.is_marked_by(member, self.index)
    }

    pub(super) fn has_unacknowledged_responses(&self) -> bool {
        self.sessions.values().any(|session| session.acknowledged < session.batches)
    }

    /// Returns the ids in the table, in ascending order.
    pub(super) fn request_ids(&self) -> Vec<RequestId> {
        self.request_ids.ids()
    }

    pub(super) fn call_count(&self) -> u64 {
        self.calls.len() as u64
    }

    /// Returns the prediction for the next outcome that a process gets for a command.
    pub(super) fn take_attempt(&mut self, session: SessionId, command: u64) -> Option<Attempt> {
        self.attempts.get_mut(&(session, command))?.pop_front()
    }

    /// Checks the calls that the state machines recorded.
    pub(super) fn check_calls(&self, record: &Record) {
        let mut numbers = BTreeSet::new();
        for (&number, entry) in record.lock().iter() {
            let random = RandomFields { seed: entry.seed, tag: entry.tag };
            let call =
                Call { token: entry.index, time: entry.time, random, version: entry.version };
            assert_eq!(Some(&call), self.calls.get(number as usize - 1), "call {number} is wrong");
            assert!(numbers.insert(entry.seed), "the seed of call {number} is not new");
            assert!(numbers.insert(entry.tag), "the tag of call {number} is not new");
        }
    }

    /// Applies the next entry. A leader must append only entries that take effect.
    pub(super) fn apply(&mut self, entry: &LogEntry) {
        assert_eq!(entry.previous_index(), self.index);
        if let Some(origin) = entry.origin() {
            self.request_ids.raise_floor(origin.request_floor);
        }
        if entry.time < self.time {
            self.request_ids.reset_time(entry.time);
        }
        self.log.push(entry.clone());
        self.time = entry.time;
        let index = entry.id.index;
        match &entry.payload {
            Payload::Command(batch) => return self.apply_batch(batch, index),
            Payload::Noop => {}
            Payload::Membership(membership) => self.change_members(membership, index),
            Payload::OpenSession(open) => self.open_session(open, index),
            Payload::Acknowledge { session, sequence } => {
                let session = self.session_mut(*session);
                let is_new = (session.acknowledged + 1..=session.batches).contains(sequence);
                assert!(is_new, "an acknowledgement has no effect");
                session.acknowledged = *sequence;
            }
            Payload::MarkDiverged(session) => self.mark(*session, index),
        }
        self.advance();
    }

    fn change_members(&mut self, next: &Arc<Membership>, index: Index) {
        let is_new_cluster = next.cluster != self.membership.cluster;
        let is_new_secret = next.secret != self.membership.secret;
        assert_eq!(is_new_secret, is_new_cluster, "each cluster keeps one secret of its own");
        self.sessions.retain(|id, _| next.members.contains_key(id));
        for (id, session) in &self.sessions {
            // The caller saw the sessions at some time after the previous membership.
            let is_known = session.key_index < self.membership_index;
            let Some(key) = session.key.as_ref().filter(|_| is_known) else { continue };
            let pid = next.members[id].pid;
            let was_listed = self.membership.owner(key) == Some(pid);
            let is_dropped = next.target.get(&pid).is_some_and(|it| !it.keys.contains(key));
            assert!(!(was_listed && is_dropped), "a change drops the key that server {pid} uses");
        }
        self.raise_version(next.first_program_version, index);
        self.membership = Arc::clone(next);
        self.membership_index = index;
    }

    fn raise_version(&mut self, version: u32, index: Index) {
        if version > self.version {
            self.version = version;
            self.version_index = index;
        }
    }

    fn open_session(&mut self, open: &OpenSession, index: Index) {
        let member = open.session.member;
        let before = self.sessions.get(&member);
        assert!(self.membership.members.contains_key(&member), "a stranger opens a session");
        assert_eq!(open.replaces, before.map(|session| session.id), "an opening is out of date");
        let with_same_key = before.filter(|before| before.key == open.key);
        let session = Session {
            id: open.session,
            version: open.version,
            key: open.key.clone(),
            key_index: with_same_key.map_or(index, |before| before.key_index),
            mark: None,
            commands: 0,
            batches: 0,
            acknowledged: 0,
        };
        self.sessions.insert(member, session);
    }

    fn mark(&mut self, session: SessionId, index: Index) {
        let earlier = self.session_mut(session).mark.replace(index);
        assert_eq!(earlier, None, "a session is marked twice");
        let has_unmarked_quorum = self.membership.has_quorum(|id| !self.is_marked_by(id, index));
        assert!(has_unmarked_quorum, "too many voters are marked");
    }

    fn apply_batch(&mut self, batch: &entry::Command, last: Index) {
        let session = self.session_mut(batch.session);
        assert_eq!(batch.sequence, session.batches + 1, "a batch is out of order");
        assert!(batch.acknowledged <= session.batches, "a batch acknowledges a later one");
        session.batches = batch.sequence;
        session.acknowledged = session.acknowledged.max(batch.acknowledged);
        let commands_before = session.commands;
        session.commands += usize::from(batch.body.count());
        if self.older_than(batch.body.version).is_empty() {
            self.raise_version(batch.body.version, last);
        }

        for item in batch.body.commands() {
            self.advance();
            let (request, bytes) = match Item::parse(item) {
                Item::Command(bytes) => (None, bytes),
                Item::Once(request, bytes) => (Some(request.id), bytes),
            };
            let command: Command = decode_command(bytes).unwrap();
            let calls_before = self.calls.len();
            let outcome = match request {
                Some(id) => self.apply_once(id, &command),
                None => self.apply_command(&command),
            };
            let listed = match outcome {
                Outcome::Applied { .. } if self.calls.len() > calls_before => {
                    CommandOutcome::Applied
                }
                Outcome::Applied { .. } => CommandOutcome::Retry,
                _ => CommandOutcome::Refused,
            };
            self.commands.push((self.index, (self.token(), self.time.to_system_time(), listed)));
            if let Some(id) = command.id() {
                let attempts = self.attempts.entry((batch.session, id)).or_default();
                attempts.push_back(Attempt { outcome, commands_before });
            }
        }
    }

    fn apply_once(&mut self, id: RequestId, command: &Command) -> Outcome {
        let number = command.id().expect("clients repeat only commands of the journal");
        if let Some(outcome) = self.request_ids.look_up(id, number, self.time) {
            return outcome;
        }
        let outcome = self.apply_command(command);
        self.request_ids.record(id, number, &outcome, self.time);
        outcome
    }

    fn apply_command(&mut self, command: &Command) -> Outcome {
        if command.required_version() > self.version {
            return Outcome::NotUpgraded(self.older_than(command.required_version()));
        }
        self.record_call(Callback::Apply);
        if let Command::SetAlarm(delay) = command {
            self.alarm = Some(self.time.to_system_time() + *delay);
        }
        self.journal.extend(command.id());
        Outcome::Applied { command: command.id().unwrap_or_default(), response: Retention::Kept }
    }

    /// Moves to the next index, and rings the alarm if that is due.
    fn advance(&mut self) {
        self.index = self.index.next();
        let is_due = self.alarm.is_some_and(|alarm| alarm <= self.time.to_system_time());
        if is_due && !self.membership.awaits_voters {
            self.alarm = None;
            self.record_call(Callback::OnDeadline);
        }
    }

    fn record_call(&mut self, callback: Callback) {
        let random = self.membership.secret.derive(callback, self.index, self.time);
        let time = self.time.to_system_time();
        self.calls.push(Call { token: self.token(), time, random, version: self.version });
    }

    /// Returns the members and the listed servers that are not known to run a version.
    fn older_than(&self, version: u32) -> Vec<Pid> {
        let membership = &self.membership;
        let mut servers: BTreeSet<Pid> = membership.target.keys().copied().collect();
        servers.extend(membership.members.values().map(|member| member.pid));
        let is_older = |pid: &Pid| {
            let session = membership.member_at(*pid).and_then(|id| self.session_of(id));
            session.is_none_or(|session| session.version < version)
        };
        servers.into_iter().filter(is_older).collect()
    }

    fn session_mut(&mut self, id: SessionId) -> &mut Session {
        let session = self.sessions.get_mut(&id.member).filter(|session| session.id == id);
        session.expect("an entry belongs to an open session")
    }
}
