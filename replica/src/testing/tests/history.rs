//! The history of all operations, and the check that it is linearizable.
//!
//! Each command gets the position at which it was applied, and each read returns the whole journal. So
//! the order is known, and only has to be compared with the times of the operations.

use std::collections::{BTreeMap, VecDeque};

use fastrand::Rng;
use raft_cluster::Pid;

use crate::testing::cluster::{Cluster, ReadTicket, Ticket};
use crate::testing::recorded::Recorded;
use crate::testing::tests::journal::Journal;

pub(super) type Journals = Cluster<Recorded<Journal>>;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The commands by their ids. The first one has the id 1.
    commands: Vec<Operation<Ticket>>,
    reads: Vec<Operation<ReadTicket>>,
    /// The commands and reads of each server without a response, the oldest first. Responses come in
    /// order.
    open_commands: BTreeMap<Pid, VecDeque<usize>>,
    open_reads: BTreeMap<Pid, VecDeque<usize>>,
    /// The longest journal that was read.
    journal: Vec<u64>,
    /// A logical clock. An operation can begin at the virtual time at which another one has ended.
    now: u64,
}

#[derive(Debug)]
struct Operation<T> {
    ticket: T,
    begun: u64,
    ended: Option<u64>,
    /// The position of the command, or the length of the journal that was read.
    position: u64,
}

impl<T> Operation<T> {
    fn new(ticket: T, begun: u64) -> Self {
        Self { ticket, begun, ended: None, position: 0 }
    }
}

impl History {
    /// Begins some operations at random servers.
    pub(super) fn begin(&mut self, cluster: &mut Journals, random: &mut Rng) {
        let running: Vec<Pid> = cluster.running().collect();
        for _ in 0..random.u8(..4) {
            let Some(&server) = random.choice(&running) else { return };
            if random.u8(..4) == 0 {
                self.read(cluster, server);
            } else {
                self.propose(cluster, server);
            }
        }
    }

    /// Begins a command and a read at each of these servers.
    pub(super) fn begin_at(&mut self, cluster: &mut Journals, servers: &[Pid]) {
        for &server in servers {
            self.propose(cluster, server);
            self.read(cluster, server);
        }
    }

    fn propose(&mut self, cluster: &mut Journals, server: Pid) {
        let id = self.commands.len() as u64 + 1;
        let ticket = cluster.propose(server, id.to_le_bytes().to_vec());
        self.open_commands.entry(server).or_default().push_back(self.commands.len());
        self.commands.push(Operation::new(ticket, self.now));
    }

    fn read(&mut self, cluster: &mut Journals, server: Pid) {
        if let Some(ticket) = cluster.begin_read(server) {
            self.open_reads.entry(server).or_default().push_back(self.reads.len());
            self.reads.push(Operation::new(ticket, self.now));
        }
    }

    /// Notes the responses that have arrived.
    pub(super) fn note(&mut self, cluster: &mut Journals) {
        let now = self.now;
        self.now += 1;
        for open in self.open_commands.values_mut() {
            while let Some(command) = open.front().map(|&index| &mut self.commands[index]) {
                if let Some(response) = cluster.response(command.ticket) {
                    command.position = u64::from_le_bytes(response[..].try_into().unwrap());
                    command.ended = Some(now);
                } else if cluster.can_answer(command.ticket) {
                    break;
                }
                open.pop_front();
            }
        }
        let mut journals = Vec::new();
        for open in self.open_reads.values_mut() {
            while let Some(read) = open.front().map(|&index| &mut self.reads[index]) {
                if let Some(journal) = cluster.end_read(read.ticket, |copy| copy.machine.0.clone())
                {
                    (read.position, read.ended) = (journal.len() as u64, Some(now));
                    journals.push(journal);
                } else if cluster.can_end(read.ticket) {
                    break;
                }
                open.pop_front();
            }
        }
        journals.iter().for_each(|journal| self.compare(journal));
    }

    /// Checks that a journal has the same order as all others.
    fn compare(&mut self, journal: &[u64]) {
        let common = self.journal.len().min(journal.len());
        assert_eq!(self.journal[..common], journal[..common], "two journals have another order");
        self.journal.extend(&journal[common..]);
    }

    /// Returns whether all operations of the members have ended. Others may wait forever.
    pub(super) fn has_ended(&self, members: &[Pid]) -> bool {
        let open = self.open_commands.iter().chain(&self.open_reads);
        open.filter(|(pid, _)| members.contains(pid)).all(|(_, open)| open.is_empty())
    }

    /// Checks the history after all operations have ended.
    pub(super) fn check(&mut self, cluster: &Journals) {
        for server in cluster.pids() {
            cluster.read_local(server, |machine| self.compare(&machine.machine.0));
        }
        self.check_positions();
        self.check_times();
    }

    /// Each command is in the journal once, where its response says. If the journal is too short, a later
    /// operation fails [`check_times`](Self::check_times).
    fn check_positions(&self) {
        let mut positions = BTreeMap::new();
        for (position, id) in (1..).zip(&self.journal) {
            let before = positions.insert(*id, position);
            assert_eq!(before, None, "command {id} was applied twice");
        }
        for (id, command) in (1..).zip(&self.commands) {
            if command.ended.is_some() && command.position <= self.journal.len() as u64 {
                let position = positions.get(&id).copied();
                assert_eq!(
                    position,
                    Some(command.position),
                    "command {id} was answered, and is lost"
                );
            }
        }
    }

    /// An operation sees everything that had ended before it began.
    fn check_times(&self) {
        // All ended operations: when they ended, and what they had seen.
        let ends = |ended: Option<u64>, position| ended.map(|ended| (ended, position));
        let commands =
            self.commands.iter().filter_map(|command| ends(command.ended, command.position));
        let reads = self.reads.iter().filter_map(|read| ends(read.ended, read.position));
        let mut ended: Vec<(u64, u64)> = commands.chain(reads).collect();
        ended.sort_unstable();
        let mut highest = 0;
        for (_, position) in &mut ended {
            highest = highest.max(*position);
            *position = highest;
        }
        let seen_before = |begun: u64| {
            let count = ended.partition_point(|(ended, _)| *ended < begun);
            count.checked_sub(1).map_or(0, |last| ended[last].1)
        };
        for command in self.commands.iter().filter(|command| command.ended.is_some()) {
            let before = seen_before(command.begun);
            assert!(command.position > before, "{command:?} is before position {before}");
        }
        for read in self.reads.iter().filter(|read| read.ended.is_some()) {
            let before = seen_before(read.begun);
            assert!(read.position >= before, "{read:?} is stale: position {before} was known");
        }
    }
}
