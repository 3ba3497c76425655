//! Linearizable reads.

use raft_cluster::Pid;

use crate::machine::StateMachine;
use crate::testing::cluster::{Cluster, PATIENCE};

/// Identifies a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::testing) struct ReadTicket {
    pub(super) server: Pid,
    pub(super) start: u64,
    id: u64,
}

impl<M: StateMachine> Cluster<M> {
    /// Reads the state as [`Replica::read`](crate::Replica::read) does: the closure sees every command that
    /// was answered before this call. Lets time pass until that is possible, for at most a minute. Returns
    /// `None` if it is not, or if the server does not run.
    pub fn read<R>(&mut self, server: Pid, read: impl FnOnce(&M) -> R) -> Option<R> {
        let ticket = self.begin_read(server)?;
        self.run_until(PATIENCE, |cluster| cluster.is_read_ready(ticket));
        self.end_read(ticket, read)
    }

    /// Begins a linearizable read at a running server.
    pub(in crate::testing) fn begin_read(&mut self, server: Pid) -> Option<ReadTicket> {
        let state = self.server(server);
        let id = state.process.as_mut()?.engine.begin_read();
        state.reads.insert(id, None);
        let ticket = ReadTicket { server, start: state.starts, id };
        self.wake(server);
        Some(ticket)
    }

    /// Ends a read, if the leader has answered it and this server has applied enough entries.
    pub(in crate::testing) fn end_read<R>(
        &mut self,
        ticket: ReadTicket,
        read: impl FnOnce(&M) -> R,
    ) -> Option<R> {
        if !self.is_read_ready(ticket) {
            return None;
        }
        self.server(ticket.server).reads.remove(&ticket.id);
        self.read_local(ticket.server, read)
    }

    fn is_read_ready(&self, ticket: ReadTicket) -> bool {
        let Some(server) = self.servers.get(&ticket.server) else { return false };
        let index = server.reads.get(&ticket.id).copied().flatten();
        let applied = server.process.as_ref().map(|process| process.applied);
        self.runs(ticket.server, ticket.start) && index.is_some() && index <= applied
    }

    pub(in crate::testing) fn runs(&self, pid: Pid, start: u64) -> bool {
        let server = self.servers.get(&pid);
        server.is_some_and(|server| server.starts == start && server.process.is_some())
    }
}
