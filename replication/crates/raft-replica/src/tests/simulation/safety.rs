//! Checks Raft's five safety properties (Ongaro's thesis, figure 3.2), the times of entries, and
//! the size of logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::clients::MAX_PADDING;
use super::*;
use crate::consensus::{Log, Raft};
use crate::engine::Settings;
use crate::entry::{ENTRY_OVERHEAD, LogEntry, Payload};
use crate::id::{Index, LogId, Term};
use crate::membership::Membership;
use crate::timestamp::Timestamp;

#[derive(Default)]
pub(super) struct Safety {
    /// The process that led each term.
    leaders: BTreeMap<Term, (Pid, u64)>,
    /// Every entry that any log ever contained.
    entries: BTreeMap<LogId, Appended>,
    /// The committed entry of each index.
    committed: Vec<Committed>,
    /// The memberships that any log ever contained, and the committed ones by their versions.
    proposed_memberships: Vec<Arc<Membership>>,
    memberships: Vec<Arc<Membership>>,
    checked: BTreeMap<Pid, Checked>,
    /// The greatest offset that each wall clock reached, and that a quorum reached.
    clock_offsets: BTreeMap<Pid, Duration>,
    quorum_offset: Duration,
    /// Every offset that any wall clock ever had.
    all_offsets: BTreeSet<Duration>,
    /// The servers whose monotonic clocks have drifted or jumped.
    pub unreliable_clocks: BTreeSet<Pid>,
    /// What the monotonic clock of each server had gained at its last check, and the sum of all
    /// gains so far.
    clock_gains: BTreeMap<Pid, Duration>,
    total_gain: Duration,
    /// Like `quorum_offset`, but from the wall clocks alone.
    quorum_wall_offset: Duration,
    /// How many entries come from a backup. They were checked in the old cluster.
    inherited: Index,
    /// How much larger than its journal a snapshot may be.
    ballast_bytes: usize,
}

struct Appended {
    entry: LogEntry,
    previous: LogId,
    at: Duration,
}

#[derive(Clone, Default, PartialEq)]
struct Committed {
    id: LogId,
    /// The term in which the entry was committed.
    in_term: Term,
}

/// The state of a process at its last check.
#[derive(Clone, Copy, Default, PartialEq)]
struct Checked {
    start: u64,
    last: LogId,
    commit: Index,
    led_term: Option<Term>,
}

impl Safety {
    pub(super) fn allow_ballast(&mut self, bytes: usize) {
        self.ballast_bytes += bytes;
    }

    /// Begins with a log that was just restored from a backup.
    pub(super) fn restored(log: &Log) -> Self {
        let inherited = log.last().index - 1;
        let quorum_offset = log.last_time().since_epoch();
        let committed = vec![Committed::default(); inherited.0 as usize];
        Self {
            committed,
            quorum_offset,
            quorum_wall_offset: quorum_offset,
            inherited,
            ..Self::default()
        }
    }

    pub(super) fn is_committed(&self, id: LogId) -> bool {
        self.committed.get(id.index.0 as usize - 1).is_some_and(|committed| committed.id == id)
    }

    /// Returns the entry after an index, if it is committed.
    pub(super) fn committed_after(&self, index: Index) -> Option<&LogEntry> {
        let next = self.committed.get(index.0 as usize)?;
        Some(&self.entries[&next.id].entry)
    }

    /// Returns the entries of this cluster up to an entry, if any log ever contained that entry.
    pub(super) fn entries_up_to(&self, last: LogId) -> Option<Vec<&LogEntry>> {
        let mut appended = self.entries.get(&last)?;
        let mut entries = vec![&appended.entry];
        while appended.previous.index > self.inherited {
            appended = &self.entries[&appended.previous];
            entries.push(&appended.entry);
        }
        entries.reverse();
        Some(entries)
    }

    /// Returns the offset of a clock that agrees with the time of the last committed entry. The
    /// first entry of a term says nothing about that, because it repeats the time of its
    /// predecessor.
    pub(super) fn clock_offset(&self) -> Option<Duration> {
        let last = &self.entries[&self.committed.last().unwrap().id];
        let has_own_time = last.previous.term == last.entry.id.term;
        has_own_time.then(|| last.entry.time.since_epoch().saturating_sub(last.at))
    }

    pub(super) fn memberships(&self) -> &[Arc<Membership>] {
        &self.memberships
    }

    /// Returns the last committed membership, and those that may still follow it.
    pub(super) fn possible_memberships(&self) -> impl Iterator<Item = &Arc<Membership>> {
        let is_later = |next: &&Arc<Membership>| next.version >= self.memberships.len() as u64;
        self.proposed_memberships.iter().filter(is_later).chain(self.memberships.last())
    }

    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid, raft: &Raft) {
        let server = &cluster.servers[&pid];
        let log = raft.log();
        let offset = self.clock_offsets.entry(pid).or_default();
        *offset = server.clock_offset.max(*offset);
        self.all_offsets.insert(server.clock_offset);
        let earlier_gain = self.clock_gains.insert(pid, server.clock_gain).unwrap_or_default();
        // A new machine with the same pid counts from zero again.
        self.total_gain += server.clock_gain.checked_sub(earlier_gain).unwrap_or(server.clock_gain);
        // A cluster exists once its first entry is durable. Until then, its leader is silent.
        if raft.is_leader() && raft.durable() == Index(0) {
            return;
        }
        let led_term = raft.is_leader().then(|| raft.term());
        let now =
            Checked { start: server.starts, last: log.last(), commit: raft.commit(), led_term };
        let before = self.checked.insert(pid, now).filter(|before| before.start == now.start);
        let before = before.unwrap_or_default();
        if before == now {
            return;
        }
        if led_term.is_some() && led_term == before.led_term {
            assert!(contains(log, before.last), "Leader Append-Only: server {pid}");
        } else if let Some(term) = led_term {
            let other = self.leaders.insert(term, (pid, now.start));
            assert_eq!(other, None, "Election Safety: term {term}");
            let earlier = self.committed.iter().rfind(|committed| committed.in_term < term);
            let is_complete = earlier.is_none_or(|committed| contains(log, committed.id));
            assert!(is_complete, "Leader Completeness: server {pid}");
        }
        let unchanged = if contains(log, before.last) { before.last.index } else { Index(0) };
        for entry in log.entries_from(unchanged.max(log.start().index).max(self.inherited) + 1) {
            self.check_entry(entry, log, cluster);
        }
        assert!(before.commit <= now.commit, "the commit index of server {pid} goes back");
        self.check_commits(raft, before.commit);
        self.check_size(log, &cluster.settings);
    }

    /// Checks Log Matching by induction: an id determines its entry, and the id before it.
    fn check_entry(&mut self, entry: &LogEntry, log: &Log, cluster: &Journals) {
        let previous = id_at(log, entry.previous_index());
        if let Some(known) = self.entries.get(&entry.id) {
            return assert_eq!((&known.entry, known.previous), (entry, previous), "Log Matching");
        }
        if let Payload::Membership(membership) = &entry.payload {
            self.proposed_memberships.push(Arc::clone(membership));
            let first = &self.proposed_memberships[0];
            assert_eq!(membership.cluster, first.cluster, "a second cluster");
        }
        let is_command = matches!(entry.payload, Payload::Command(_));
        let awaits_voters = log.membership_at(entry.id.index).awaits_voters;
        assert!(!(is_command && awaits_voters), "a command is early");
        let appended = Appended { entry: entry.clone(), previous, at: cluster.now() };
        self.check_time(&appended, log.membership_at(previous.index), &cluster.settings);
        self.check_time_keeps_up(&appended, log, &cluster.settings);
        self.entries.insert(entry.id, appended);
    }

    /// Checks that the time never goes back, and that only a quorum of wrong clocks can carry it
    /// ahead. [`clocks`](super::clocks) checks its pace.
    fn check_time(&mut self, appended: &Appended, membership: &Membership, settings: &Settings) {
        let Appended { entry, previous, at } = appended;
        let Some(before) = self.entries.get(previous) else { return };
        assert!(entry.time >= before.entry.time, "the time goes back at {entry:?}");

        let reached = membership.quorum_value(|id| {
            let pid = membership.members[&id].pid;
            if self.unreliable_clocks.contains(&pid) {
                Duration::MAX
            } else {
                self.clock_offsets[&pid]
            }
        });
        self.quorum_offset = self.quorum_offset.max(reached);
        let tolerance = if self.unreliable_clocks.is_empty() {
            Duration::ZERO
        } else {
            settings.peer_timeout()
        };
        let latest = self.quorum_offset.saturating_add(*at + tolerance);
        assert!(entry.time.since_epoch() <= latest, "{entry:?} is ahead of a quorum's clocks");

        // Even a quorum of unreliable clocks can add only the time that they have gained.
        let reached =
            membership.quorum_value(|id| self.clock_offsets[&membership.members[&id].pid]);
        self.quorum_wall_offset = self.quorum_wall_offset.max(reached);
        let latest = self.quorum_wall_offset + self.total_gain + *at;
        assert!(entry.time.since_epoch() <= latest, "{entry:?} is ahead of all clocks");
    }

    /// Checks that a command does not get an old time while all clocks are right.
    ///
    /// A leader that has just committed an entry has heard a quorum since it appended that entry.
    /// So it knows that the time of that moment has come, whichever late packets arrive afterwards.
    fn check_time_keeps_up(&self, appended: &Appended, log: &Log, settings: &Settings) {
        let Appended { entry, at, .. } = appended;
        let are_clocks_right = self.all_offsets.len() == 1 && self.unreliable_clocks.is_empty();
        let Some(committed) = self.committed.last().and_then(|it| self.entries.get(&it.id)) else {
            return;
        };
        let id = committed.entry.id;
        let is_recent =
            id.term == entry.id.term && *at - committed.at < settings.peer_timeout() / 2;
        if !are_clocks_right || !is_recent || !matches!(entry.payload, Payload::Command(_)) {
            return;
        }
        let has_same_voters = id.index > log.start().index
            && log.membership_at(id.index - 1).version == log.membership().version;
        let earliest = Timestamp::after_epoch(*self.all_offsets.first().unwrap() + committed.at);
        assert!(!has_same_voters || entry.time >= earliest, "{entry:?} is behind right clocks");
    }

    fn check_commits(&mut self, raft: &Raft, checked: Index) {
        let log = raft.log();
        let commit = id_at(raft.log(), raft.commit());
        let later = log.entries_from(checked + 1).map(|entry| entry.id);
        let ids = [log.start()].into_iter().chain(later.take_while(|id| *id <= commit));
        for id @ LogId { index, .. } in ids.filter(|id| id.index > self.inherited) {
            let known = Index(self.committed.len() as u64);
            if index > known {
                assert_eq!(self.entries[&id].previous.index, known);
                self.committed.resize(index.0 as usize, Committed { id, in_term: raft.term() });
                if let Payload::Membership(membership) = &self.entries[&id].entry.payload {
                    self.memberships.push(Arc::clone(membership));
                }
            }
            assert_eq!(self.committed[index.0 as usize - 1].id, id, "State Machine Safety");
        }
    }

    /// A follower may store a full log of committed commands, and the full log of its leader behind
    /// it. It learns the size of the committed ones only at the end of a turn, so on top of both it
    /// may take a whole window that arrives within one turn.
    fn check_size(&self, log: &Log, settings: &Settings) {
        let snapshot = 1_000 + 20 * self.committed.len() + self.ballast_bytes;
        let interval = settings.snapshot_after_bytes.max(snapshot / 4);
        let packet = settings.raft.max_append_bytes + MAX_PADDING + ENTRY_OVERHEAD;
        let reserve = settings.reserve_bytes(log.largest_membership()) * 3 / 2;
        let full_log = 2 * interval + 2 * settings.trailing_bytes + snapshot + packet + reserve;
        let limit = 2 * full_log + settings.raft.max_inflight_bytes;
        if log.size() > limit {
            let entries = log.entries_from(log.start().index.max(self.inherited) + 1);
            let commands = entries.filter(|entry| matches!(entry.payload, Payload::Command(_)));
            assert!(commands.map(LogEntry::size).sum::<usize>() <= limit, "a log is unbounded");
        }
    }
}

fn id_at(log: &Log, index: Index) -> LogId {
    LogId { term: log.term(index).unwrap(), index }
}

/// Returns whether a log contains an entry, or is compacted past its index.
pub(super) fn contains(log: &Log, id: LogId) -> bool {
    id.index < log.start().index || log.term(id.index) == Some(id.term)
}
