//! Ensures that each command is applied exactly once. All servers keep the same sessions.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::entry::{Command, SessionId};
use crate::membership::{DiskId, Membership};
use crate::rules::Rule;

/// The sessions of all servers, by their data folders. They are part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    pub sessions: BTreeMap<DiskId, Session>,
}

/// What the servers know of the commands of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Session {
    /// The start number of the process.
    pub start: u64,
    /// The number of the last applied command.
    pub applied: u64,
    /// The responses to the last commands, up to `applied`. The proposer may not have them yet.
    pub responses: VecDeque<Bytes>,
}

impl Sessions {
    /// Returns whether the command must be applied. If so, [`complete`](Self::complete) must follow.
    ///
    /// A command is skipped if it was applied before, if a command before it is missing, or if a
    /// later process of its server has proposed a command. The proposer sends skipped commands
    /// again, unless they were applied.
    pub(crate) fn admit(&mut self, command: &Command) -> bool {
        let SessionId { disk, start } = command.session;
        let session = self.sessions.entry(disk).or_default();
        if start > session.start {
            *session = Session { start, ..Session::default() };
        }
        if start < session.start && !Rule::SkipFormerProcesses.is_off() {
            return false;
        }
        let first_kept = session.applied - session.responses.len() as u64 + 1;
        let received = (command.answered + 1).saturating_sub(first_kept);
        let received = usize::try_from(received).unwrap_or(usize::MAX).min(session.responses.len());
        session.responses.drain(..received);
        match command.number.cmp(&(session.applied + 1)) {
            Ordering::Less => Rule::SkipRepeatedCommands.is_off(),
            Ordering::Equal => true,
            Ordering::Greater => Rule::SkipEarlyCommands.is_off(),
        }
    }

    /// Keeps the response to an admitted command, until its proposer has it.
    pub(crate) fn complete(&mut self, command: &Command, response: Bytes) {
        let session = self.sessions.entry(command.session.disk).or_default();
        session.applied = command.number;
        session.responses.push_back(response);
    }

    /// Drops the responses for servers that are no members. Their numbers stay, so that late copies of their
    /// commands are skipped.
    pub(crate) fn end_all_but(&mut self, membership: &Membership) {
        for (disk, session) in &mut self.sessions {
            if membership.members.values().all(|member| member.disk != *disk) {
                session.responses = VecDeque::new();
            }
        }
    }

    /// Returns the number of the last command of a process whose response is no longer kept.
    pub(crate) fn dropped(&self, id: SessionId) -> u64 {
        self.get(id).map_or(0, |session| session.applied - session.responses.len() as u64)
    }

    /// Returns the number of the last applied command of a process.
    pub(crate) fn applied(&self, id: SessionId) -> u64 {
        self.get(id).map_or(0, |session| session.applied)
    }

    /// Returns the kept responses of a process with the numbers of their commands.
    pub(crate) fn responses(&self, id: SessionId) -> impl Iterator<Item = (u64, &Bytes)> {
        self.get(id).into_iter().flat_map(|session| {
            let first = session.applied - session.responses.len() as u64 + 1;
            (first..).zip(&session.responses)
        })
    }

    fn get(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id.disk).filter(|session| session.start == id.start)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn command(start: u64, number: u64, answered: u64) -> Command {
        let session = SessionId { disk: DiskId(1), start };
        Command { session, number, answered, bytes: Bytes::new() }
    }

    /// Applies the command if the sessions admit it.
    fn offer(sessions: &mut Sessions, command: &Command) -> bool {
        let is_admitted = sessions.admit(command);
        if is_admitted {
            sessions.complete(command, Bytes::from(command.number.to_string()));
        }
        is_admitted
    }

    #[test]
    pub(crate) fn commands_are_applied_once_and_in_order() {
        let mut sessions = Sessions::default();
        let offered = [1, 3, 2, 2, 1, 3];
        let applied = offered.map(|number| offer(&mut sessions, &command(7, number, 0)));
        assert_eq!(applied, [true, false, true, false, false, true]);
        assert_eq!(sessions.applied(command(7, 1, 0).session), 3);
    }

    #[test]
    fn responses_are_kept_until_the_proposer_has_them() {
        let mut sessions = Sessions::default();
        for (number, answered) in [(1, 0), (2, 0), (3, 0), (4, 2)] {
            assert!(offer(&mut sessions, &command(7, number, answered)));
        }
        let kept: Vec<u64> = sessions.responses(command(7, 1, 0).session).map(|(n, _)| n).collect();
        assert_eq!(kept, [3, 4]);
        // An old copy of a command does not bring responses back, and a new one drops the rest.
        assert!(!offer(&mut sessions, &command(7, 2, 0)));
        assert!(offer(&mut sessions, &command(7, 5, 4)));
        let kept: Vec<u64> = sessions.responses(command(7, 1, 0).session).map(|(n, _)| n).collect();
        assert_eq!(kept, [5]);
    }

    #[test]
    fn a_removed_server_leaves_no_responses_and_repeats_no_commands() {
        let (mut sessions, command) = (Sessions::default(), command(7, 1, 0));
        assert!(offer(&mut sessions, &command));
        sessions.end_all_but(&Membership::default());
        assert_eq!(sessions.responses(command.session).count(), 0);
        assert!(!offer(&mut sessions, &command));
    }

    #[test]
    pub(crate) fn a_later_process_replaces_an_earlier_one() {
        let mut sessions = Sessions::default();
        assert!(offer(&mut sessions, &command(7, 1, 0)));
        assert!(offer(&mut sessions, &command(8, 1, 0)));
        assert!(!offer(&mut sessions, &command(7, 2, 0)), "from a process that has ended");
        assert_eq!(sessions.applied(command(7, 1, 0).session), 0);
        assert_eq!(sessions.applied(command(8, 1, 0).session), 1);
    }
}
