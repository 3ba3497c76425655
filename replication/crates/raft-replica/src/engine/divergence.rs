//! Finds state machines that respond differently to the same commands.
//!
//! Each process sends the checksums of its responses to all members. Two checksums are compared
//! only if they cover exactly the same entries, so restarts and snapshots cause no false alarm. If
//! two servers have different checksums, either server could be the wrong one. The leader therefore
//! marks a process's session as diverged only if a quorum of the voters agrees on a checksum that
//! differs from the checksum of that process.

use std::collections::BTreeMap;
use std::time::Duration;

use super::timer::Timer;
use crate::id::{Index, MemberId, SessionId};
use crate::machine::{Checksum, Checksums, Sessions};
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind};

/// How often a server sends its latest checksums to the other members. One checksum covers the
/// entries of a fixed period of time, and this interval is shorter than that period.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Divergence {
    session: SessionId,
    /// The recent checksums of each process, keyed by the process's session id. The history of the
    /// local process is always present. The history of another process is removed after that
    /// process's session has ended, for example because its server has restarted.
    histories: BTreeMap<SessionId, ChecksumHistory>,
    /// How many checksums each history keeps.
    kept: usize,
    next_report: Timer,
}

#[derive(Debug, Default)]
struct ChecksumHistory {
    /// The checksums. Each one covers a range of log entries, and is keyed by the index of the
    /// first entry in that range.
    checksums: BTreeMap<Index, Checksum>,
    /// The first checksum that the other process sent which differed from this server's own
    /// checksum of the same entries. It is kept so that the status can name the entries for which
    /// the responses differed.
    difference: Option<Checksum>,
}

impl Divergence {
    pub(super) fn new(session: SessionId, kept: usize) -> Self {
        Self {
            session,
            histories: BTreeMap::from([(session, ChecksumHistory::default())]),
            kept,
            next_report: Timer::default(),
        }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.next_report.tick(elapsed);
    }

    pub(super) fn handle_applied(&mut self, Checksums { complete, current }: Checksums) {
        self.histories.entry(self.session).or_default().add(&[complete, current], self.kept);
    }

    /// Records the checksums of another process.
    pub(super) fn handle_checksums(
        &mut self,
        from: SessionId,
        checksums: &[Checksum],
        sessions: &Sessions,
    ) {
        if from == self.session || sessions.get(from).is_none() {
            return;
        }
        self.histories.retain(|id, _| *id == self.session || sessions.get(*id).is_some());
        let own = &self.histories[&self.session];
        let different = checksums.iter().copied().find(|checksum| own.contradicts(checksum));

        let history = self.histories.entry(from).or_default();
        history.add(checksums, self.kept);
        history.difference = history.difference.or(different);
    }

    /// Returns this process's two latest checksums if it is time to send them to the other members.
    pub(super) fn poll_checksums(&mut self) -> Option<Vec<Checksum>> {
        if !self.next_report.fire(INTERVAL) {
            return None;
        }
        let own = &self.histories[&self.session].checksums;
        let latest: Vec<Checksum> = own.values().rev().take(2).copied().collect();
        (!latest.is_empty()).then_some(latest)
    }

    /// Returns the sessions that are outvoted: for some range of entries, a quorum of the voters
    /// agrees on one checksum, and the session has reported a different one.
    ///
    /// Only voters that run the same program version as the session are counted, because a new
    /// version may add a field to a response, which changes the checksum.
    pub(super) fn outvoted(&self, sessions: &Sessions, membership: &Membership) -> Vec<SessionId> {
        let is_outvoted = |id: SessionId, checksum: &Checksum| {
            let version = sessions.get(id).map(|session| session.version);
            let value_of = |voter: MemberId| {
                let session =
                    sessions.of(voter).filter(|session| Some(session.version) == version)?;
                self.histories.get(&session.id)?.value_of_range(checksum)
            };
            let mut others =
                membership.voters().filter_map(value_of).filter(|value| *value != checksum.value);
            others.any(|other| membership.has_quorum(|voter| value_of(voter) == Some(other)))
        };
        let mut outvoted = Vec::new();
        for (&id, history) in &self.histories {
            if history.checksums.values().any(|checksum| is_outvoted(id, checksum)) {
                outvoted.push(id);
            }
        }
        outvoted
    }

    /// Returns the status conditions that report divergence. If the cluster has marked this server
    /// as diverged, the result is a single problem. Otherwise the result has one warning for each
    /// other member that is marked as diverged, or whose checksums differ from this server's.
    pub(super) fn conditions(
        &self,
        sessions: &Sessions,
        membership: &Membership,
    ) -> Vec<Condition> {
        if sessions.has_diverged(self.session) {
            let entries = self.histories.values().find_map(|history| history.difference);
            let message = format!(
                "this server has diverged{}, and fails commands and reads; make `apply` deterministic, and start \
                 the server with an empty data directory",
                location(entries, membership)
            );
            return vec![Condition::problem(ConditionKind::Diverged, message)];
        }
        let mut conditions = Vec::new();
        for (&id, member) in &membership.members {
            let Some(session) = sessions.of(id).filter(|_| id != self.session.member) else {
                continue;
            };
            let entries = self.histories.get(&session.id).and_then(|history| history.difference);
            let conclusion = if session.has_diverged {
                "the majority, and no longer serves: `apply` is not deterministic"
            } else if entries.is_some() {
                "this server: `apply` is not deterministic, or differs between their versions"
            } else {
                continue;
            };
            let pid = member.pid;
            let message = format!(
                "server {pid} has responded differently{} than {conclusion}",
                location(entries, membership)
            );
            conditions.push(Condition::warning(ConditionKind::Diverged, message).about([pid]));
        }
        conditions.sort_by(|one, other| one.servers.cmp(&other.servers));
        conditions
    }
}

/// Returns a phrase such as " within the entries 10 to 20", which tells the operator where the
/// responses differed. Returns an empty string if `checksum` is `None`.
fn location(checksum: Option<Checksum>, membership: &Membership) -> String {
    let Some(checksum) = checksum else { return String::new() };
    let first = membership.origin.entry_index(checksum.first);
    let last = membership.origin.entry_index(checksum.last);
    format!(" within the entries {first} to {last}")
}

impl ChecksumHistory {
    fn add(&mut self, checksums: &[Checksum], kept: usize) {
        for checksum in checksums {
            self.checksums.insert(checksum.first, *checksum);
        }
        while self.checksums.len() > kept {
            self.checksums.pop_first();
        }
    }

    /// Returns this history's checksum for exactly the entries that `other` covers, if it has one.
    fn value_of_range(&self, other: &Checksum) -> Option<u64> {
        let own = self.checksums.get(&other.first)?;
        (own.last == other.last).then_some(own.value)
    }

    fn contradicts(&self, other: &Checksum) -> bool {
        self.value_of_range(other).is_some_and(|value| value != other.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{OpenSession, Payload};
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    const KEPT: usize = 64;

    fn session(member: u64) -> SessionId {
        SessionId { member: MemberId(member), nonce: 0 }
    }

    /// Returns the sessions of the voters 1, 2 and 3, whose programs are of these versions.
    fn sessions(versions: [u32; 3]) -> Sessions {
        let mut sessions = Sessions::default();
        sessions.apply(&Payload::Membership(voters(&[1, 2, 3]).into()));
        for (member, version) in (1..).zip(versions) {
            let open = OpenSession { version, ..OpenSession::of(session(member), None) };
            sessions.apply(&Payload::OpenSession(open.into()));
        }
        sessions
    }

    /// Applies the entries from `first` to `last` on member 1, one per second. The response to
    /// entry 5 is `fifth`.
    fn applied(first: u64, last: u64, fifth: &str) -> Divergence {
        let mut divergence = Divergence::new(session(1), KEPT);
        let mut checksums = Checksums::after(Index(first - 1));
        for index in first..=last {
            checksums.add_entry(
                Index(index),
                Timestamp((index - 1) * 1_000_000),
                Timestamp(index * 1_000_000),
            );
            checksums.add_response(if index == 5 { fifth } else { "response" }.as_bytes());
            divergence.handle_applied(checksums);
        }
        divergence
    }

    fn differ(mut one: Divergence, mut other: Divergence) -> bool {
        let checksums = other.poll_checksums().unwrap();
        let sessions = sessions([0; 3]);
        one.handle_checksums(session(2), &checksums, &sessions);
        !one.conditions(&sessions, &voters(&[1, 2, 3])).is_empty()
    }

    /// Returns the members that member 1 would mark after these responses.
    fn outvoted(responses: [&str; 3], versions: [u32; 3]) -> Vec<u64> {
        let sessions = sessions(versions);
        let mut leader = applied(1, 13, responses[0]);
        for (member, response) in (2..).zip(&responses[1..]) {
            let checksums = applied(1, 15, response).poll_checksums().unwrap();
            leader.handle_checksums(session(member), &checksums, &sessions);
        }
        leader.outvoted(&sessions, &voters(&[1, 2, 3])).iter().map(|id| id.member.0).collect()
    }

    #[test]
    fn a_divergence_is_found_although_one_server_is_ahead() {
        assert!(differ(applied(1, 13, "one"), applied(1, 15, "other")));
        assert!(differ(applied(1, 15, "one"), applied(1, 13, "other")));
    }

    #[test]
    fn only_the_latest_windows_are_kept() {
        let end = 10 * KEPT as u64;
        assert!(differ(applied(1, end - 5, "one"), applied(1, 13, "other")));
        assert!(!differ(applied(1, end + 5, "one"), applied(1, 13, "other")));
    }

    #[test]
    fn only_equal_ranges_are_compared() {
        assert!(!differ(applied(1, 13, "one"), applied(1, 15, "one")));
        assert!(!differ(applied(3, 13, "one"), applied(1, 13, "one")));
    }

    #[test]
    fn only_a_quorum_of_the_same_version_outvotes_a_server() {
        assert_eq!(outvoted(["a", "a", "b"], [0, 0, 0]), [3]);
        assert_eq!(outvoted(["b", "a", "a"], [0, 0, 0]), [1]);
        assert_eq!(outvoted(["a", "b", "c"], [0, 0, 0]), [0_u64; 0]);
        assert_eq!(outvoted(["a", "a", "b"], [0, 0, 1]), [0_u64; 0]);
    }
}
