//! Checks that commands and reads are linearizable, at the moment when each one ends.
//!
//! Each command returns its position in the journal, and each read sees the whole journal. The
//! order is therefore known, and only needs to be compared with the times of the operations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::testing::cluster::{ReadTicket, Ticket};
use crate::tests::journal;

#[derive(Default)]
pub(super) struct History {
    /// The id of a command is its place in this list.
    commands: Vec<Command>,
    /// The pending operations of each server, oldest first.
    open_commands: BTreeMap<Pid, VecDeque<usize>>,
    open_reads: BTreeMap<Pid, VecDeque<(ReadTicket, usize)>>,
    /// The longest journal of any server.
    journal: Vec<u64>,
    /// The greatest position that a completed operation saw.
    seen: usize,
    /// The processes that received a deletion, by their pids and start numbers.
    with_deletions: BTreeSet<(Pid, u64)>,
}

#[derive(Debug)]
struct Command {
    /// A command with a request id gets a ticket for each attempt instead.
    ticket: Option<Ticket>,
    seen_before: usize,
    /// The command that the same process submitted before this one, if it was still pending.
    previous: Option<usize>,
    position: Option<usize>,
    is_refused: bool,
}

impl Command {
    fn ticket(&self) -> Ticket {
        self.ticket.expect("the command has no request id")
    }
}

impl History {
    pub(super) fn seen(&self) -> usize {
        self.seen
    }

    /// Returns the id that the next new command will get.
    pub(super) fn next_id(&self) -> usize {
        self.commands.len()
    }

    /// Continues in a new cluster, with the journal of a backup. A command that it lacks may be
    /// applied there.
    pub(super) fn rewind(&mut self, journal: &[u64]) {
        let seen = journal.len();
        let mut commands = std::mem::take(&mut self.commands);
        for command in &mut commands {
            command.position = None;
            command.seen_before = seen;
        }
        for (position, &id) in (1..).zip(journal) {
            commands[id as usize].position = Some(position);
        }
        *self = Self { commands, journal: journal.to_vec(), seen, ..Self::default() };
    }

    pub(super) fn propose(
        &mut self,
        cluster: &mut Journals,
        server: Pid,
        padding: usize,
    ) -> Ticket {
        let id = self.commands.len();
        let ticket =
            cluster.propose(server, journal::Command::Append(id as u64, vec![0; padding].into()));
        let open = self.open_commands.entry(server).or_default();
        let is_of_this_process = |id: &usize| self.commands[*id].ticket().start == ticket.start;
        let previous = open.back().copied().filter(is_of_this_process);
        open.push_back(id);
        self.commands.push(Command {
            ticket: Some(ticket),
            seen_before: self.seen,
            previous,
            position: None,
            is_refused: false,
        });
        ticket
    }

    /// Returns the id of a new command whose attempts the caller proposes and checks.
    pub(super) fn add_repeatable(&mut self) -> usize {
        self.commands.push(Command {
            ticket: None,
            seen_before: self.seen,
            previous: None,
            position: None,
            is_refused: false,
        });
        self.commands.len() - 1
    }

    pub(super) fn is_repeatable(&self, id: usize) -> bool {
        self.commands[id].ticket.is_none()
    }

    /// A command that shares a batch with a deletion learns of its refusal only when the deletion
    /// ends. Until then, later commands of its process may seem to overtake it.
    pub(super) fn handle_deletion(&mut self, ticket: Ticket) {
        self.with_deletions.insert((ticket.server, ticket.start));
    }

    /// Checks the journal of a server.
    pub(super) fn observe(&mut self, cluster: &Journals, server: Pid) {
        journal::read(cluster, server, |content| self.compare(&content.ids, cluster));
    }

    pub(super) fn read(&mut self, cluster: &mut Journals, server: Pid) -> ReadTicket {
        let ticket = cluster.begin_read(server).unwrap();
        self.open_reads.entry(server).or_default().push_back((ticket, self.seen));
        ticket
    }

    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid) {
        while let Some(&id) = self.open_commands.get(&pid).and_then(VecDeque::front) {
            let ticket = self.commands[id].ticket();
            if cluster.outcome(ticket).is_some() {
                self.observe(cluster, pid);
                self.check_outcome(cluster, id, ticket);
            } else if cluster.refusal(ticket).is_some() {
                self.check_refusal(id);
            } else if cluster.can_answer(ticket) {
                break;
            }
            self.open_commands.entry(pid).or_default().pop_front();
        }
        while let Some(&(read, seen_before)) = self.open_reads.get(&pid).and_then(VecDeque::front) {
            if cluster.is_read_ready(read) {
                let length =
                    journal::read(cluster, pid, |content| self.compare(&content.ids, cluster));
                assert!(length >= seen_before, "a read at server {pid} is stale");
                self.seen = self.seen.max(length);
            } else if cluster.can_answer(read.ticket) && cluster.refusal(read.ticket).is_none() {
                break;
            }
            self.open_reads.entry(pid).or_default().pop_front();
        }
    }

    /// Checks an answered command, after its server was observed.
    pub(super) fn check_outcome(&mut self, cluster: &Journals, id: usize, ticket: Ticket) {
        let Some(position) = self.commands[id].position else {
            panic!("command {id} was answered, but not applied")
        };
        if let Some(response) = cluster.response(ticket) {
            assert_eq!(response.position, position, "command {id} has the response of another one");
        }
        self.seen = self.seen.max(position);
    }

    /// Checks that a command was not applied, and that it never is.
    fn check_refusal(&mut self, id: usize) {
        let command = &mut self.commands[id];
        assert_eq!(command.position, None, "command {id} was applied, but refused");
        command.is_refused = true;
    }

    /// Checks that a journal agrees with all others, and checks its new commands. Returns its
    /// length.
    fn compare(&mut self, journal: &[u64], cluster: &Journals) -> usize {
        let common = self.journal.len().min(journal.len());
        assert_eq!(self.journal[..common], journal[..common], "two journals differ");
        for &id in &journal[common..] {
            self.journal.push(id);
            let command = &mut self.commands[id as usize];
            let position = self.journal.len();
            assert_eq!(command.position.replace(position), None, "command {id} was applied twice");
            assert!(position > command.seen_before, "command {id} was applied before it began");
            assert!(!command.is_refused, "command {id} was refused, but applied");
            if let Some(previous) = self.accepted_before(id as usize, cluster) {
                let is_in_order = self.commands[previous].position.is_some();
                let Ticket { server, start, .. } = self.commands[previous].ticket();
                let may_be_refused = self.with_deletions.contains(&(server, start));
                assert!(is_in_order || may_be_refused, "command {id} has overtaken {previous}");
            }
        }
        journal.len()
    }

    /// Returns the last command that the same process submitted before, apart from refused ones.
    fn accepted_before(&self, id: usize, cluster: &Journals) -> Option<usize> {
        let previous = |id: &usize| self.commands[*id].previous;
        let mut earlier = std::iter::successors(previous(&id), previous);
        earlier.find(|id| cluster.refusal(self.commands[*id].ticket()).is_none())
    }
}
