//! Sessions ensure that each command is applied exactly once (Ongaro's thesis, §6.3).

use std::collections::BTreeMap;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use crate::entry::{Command, OpenSession, Payload};
use crate::id::{MemberId, SessionId};
use crate::membership::{Key, Member, Membership, Suffrage};

/// The latest session of each member, and the application version that the cluster has reached.
/// Both are computed only from the log, so all servers agree on which commands to skip as
/// duplicates or to reject as too new.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    by_member: BTreeMap<MemberId, Seat>,
    /// The servers that the cluster lists, but that are not members yet because they are joining or
    /// rejoining. Their program versions are unknown, so no command can raise `version` while this
    /// list is not empty.
    joining: Vec<Pid>,
    version: u32,
}

/// A member, and the session of its latest process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Seat {
    member: Member,
    session: Option<Session>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has reached version {cluster}, but this program has version {program}; no data is lost, so start \
     a program of version {cluster} or later"
)]
pub(crate) struct TooOld {
    pub cluster: u32,
    pub program: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub id: SessionId,
    /// The public key that the process uses.
    pub key: Option<Key>,
    /// The `VERSION` of the state machine that the process runs.
    pub version: u32,
    /// The newest protocol version that the process supports.
    pub protocol: u8,
    /// The sequence number of the session's last batch of commands in the log.
    pub last: u64,
    /// The process has received the responses to all batches up to this sequence number. The number
    /// never exceeds `last`, because an acknowledgement of a later batch is ignored.
    pub acknowledged: u64,
    /// Whether the responses of this process differ from those that a quorum of the voters
    /// computed. If so, the state of this process is probably wrong.
    pub has_diverged: bool,
}

impl Sessions {
    /// Applies the next entry of the log. Returns `false` if the entry has no effect, for example
    /// because it is a duplicate, is out of order, or belongs to no current session.
    pub(crate) fn apply(&mut self, payload: &Payload) -> bool {
        match payload {
            Payload::Noop => true,
            Payload::Membership(membership) => {
                self.change_members(membership);
                true
            }
            Payload::OpenSession(open) => self.open(open),
            Payload::Command(command) => self.advance(command),
            Payload::Acknowledge { session, sequence } => match self.get_mut(*session) {
                Some(session) => session.acknowledge(*sequence),
                None => false,
            },
            Payload::MarkDiverged(session) => self.mark_diverged(*session),
        }
    }

    /// Returns the application version that the cluster has reached. When a command requires a
    /// later version, the cluster moves to that version if all servers support it. Otherwise the
    /// command is rejected.
    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Fails if the version `program` is older than the version that the cluster has reached.
    pub(crate) fn check_version(&self, program: u32) -> Result<(), TooOld> {
        if program < self.version { Err(TooOld { cluster: self.version, program }) } else { Ok(()) }
    }

    /// Returns the sorted pids of the servers that may not support `version`. These are the members
    /// that run an older version, and the servers whose version is unknown because they are joining
    /// or have no session yet.
    pub(super) fn older_than(&self, version: u32) -> Vec<Pid> {
        let mut older = self.joining.clone();
        for Seat { member, session } in self.by_member.values() {
            if session.as_ref().is_none_or(|session| session.version < version) {
                older.push(member.pid);
            }
        }
        older.sort_unstable();
        older
    }

    /// Returns the greatest sequence number that any session reached or acknowledged.
    pub(super) fn greatest_sequence(&self) -> u64 {
        let sessions = self.by_member.values().filter_map(|seat| seat.session.as_ref());
        sessions.map(|session| session.last.max(session.acknowledged)).max().unwrap_or(0)
    }

    /// Returns the current session of a member.
    pub(crate) fn of(&self, member: MemberId) -> Option<&Session> {
        self.by_member.get(&member)?.session.as_ref()
    }

    /// Returns a session, if it is open.
    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.of(id.member).filter(|session| session.id == id)
    }

    pub(crate) fn has_diverged(&self, id: SessionId) -> bool {
        self.get(id).is_some_and(|session| session.has_diverged)
    }

    /// Returns the members whose current session has diverged.
    pub(crate) fn diverged(&self) -> impl Iterator<Item = MemberId> {
        let members = self.by_member.keys().copied();
        members.filter(|id| self.of(*id).is_some_and(|session| session.has_diverged))
    }

    fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.by_member.get_mut(&id.member)?.session.as_mut().filter(|session| session.id == id)
    }

    fn change_members(&mut self, membership: &Membership) {
        let mut before = std::mem::take(&mut self.by_member);
        for (&id, &member) in &membership.members {
            let session = before.remove(&id).and_then(|seat| seat.session);
            self.by_member.insert(id, Seat { member, session });
        }
        self.joining = membership.joining().collect();
        self.version = self.version.max(membership.first_program_version);
    }

    /// Marks a session as diverged, unless that would leave fewer than a quorum of the voters
    /// unmarked. Without this limit, a nondeterministic response, such as a `HashMap` that each
    /// server encodes in a different order, could get all servers marked and stopped one after the
    /// other.
    fn mark_diverged(&mut self, id: SessionId) -> bool {
        let mut voters = 0;
        let mut unmarked = 0;
        for (member, seat) in &self.by_member {
            if seat.member.suffrage == Suffrage::Voter {
                let is_marked = seat.session.as_ref().is_some_and(|session| session.has_diverged);
                voters += 1;
                unmarked += usize::from(!is_marked && *member != id.member);
            }
        }
        let Some(session) = self.get_mut(id) else { return false };
        if session.has_diverged || 2 * unmarked <= voters {
            return false;
        }
        session.has_diverged = true;
        true
    }

    fn advance(&mut self, command: &Command) -> bool {
        let Some(session) = self.get_mut(command.session) else { return false };
        let is_next = session.advance(command);
        let required = command.body.version;
        if is_next && required > self.version && self.older_than(required).is_empty() {
            self.version = required;
        }
        is_next
    }

    fn open(&mut self, open: &OpenSession) -> bool {
        let Some(seat) = self.by_member.get_mut(&open.session.member) else { return false };
        if seat.session.as_ref().map(|session| session.id) != open.replaces {
            return false;
        }
        seat.session = Some(Session {
            id: open.session,
            key: open.key.clone(),
            version: open.version,
            protocol: open.protocol,
            last: 0,
            acknowledged: 0,
            has_diverged: false,
        });
        true
    }
}

impl Session {
    fn advance(&mut self, command: &Command) -> bool {
        let is_next = command.sequence == self.last + 1;
        if is_next {
            self.acknowledge(command.acknowledged);
            self.last = command.sequence;
        }
        is_next
    }

    fn acknowledge(&mut self, sequence: u64) -> bool {
        let is_new = self.acknowledged < sequence && sequence <= self.last;
        if is_new {
            self.acknowledged = sequence;
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::voters;

    fn id(nonce: u64) -> SessionId {
        SessionId { member: MemberId(1), nonce }
    }

    fn members(pids: &[u32]) -> Payload {
        Payload::Membership(voters(pids).into())
    }

    fn open(nonce: u64, replaces: Option<u64>) -> Payload {
        Payload::OpenSession(OpenSession::of(id(nonce), replaces.map(id)).into())
    }

    fn command(nonce: u64, sequence: u64) -> Payload {
        Payload::command(id(nonce), sequence, "")
    }

    /// Opens session 7, and returns which of the entries take effect afterwards.
    fn apply<const N: usize>(payloads: [Payload; N]) -> [bool; N] {
        let mut sessions = Sessions::default();
        assert!(sessions.apply(&members(&[1])));
        assert!(sessions.apply(&open(7, None)));
        payloads.map(|payload| sessions.apply(&payload))
    }

    #[test]
    fn commands_are_applied_once_and_in_order() {
        let applied = apply([1, 3, 2, 2, 1, 3].map(|sequence| command(7, sequence)));
        assert_eq!(applied, [true, false, true, false, false, true]);
    }

    #[test]
    fn a_late_opening_changes_nothing() {
        let applied = apply([command(7, 1), open(7, None), open(5, Some(6)), command(7, 1)]);
        assert_eq!(applied, [true, false, false, false]);
    }

    #[test]
    fn a_session_ends_only_with_the_removal_of_its_member() {
        let entries =
            [members(&[1, 2]), command(7, 1), members(&[2]), command(7, 2), open(7, None)];
        assert_eq!(apply(entries), [true, true, true, false, false]);
    }

    #[test]
    fn only_applied_commands_are_acknowledged_and_only_once() {
        let acknowledge = || Payload::Acknowledge { session: id(7), sequence: 1 };
        let applied = apply([acknowledge(), command(7, 1), acknowledge(), acknowledge()]);
        assert_eq!(applied, [false, true, true, false]);
    }
}
