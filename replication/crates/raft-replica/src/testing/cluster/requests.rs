//! The commands, reads and calls of an application.

use std::time::Duration;

use raft_cluster::Pid;

use super::Cluster;
use crate::RequestId;
use crate::engine::{Call, Refusal};
use crate::entry::OpenBatch;
use crate::machine::{Outcome, SharedMachine, SpaceUse, StateMachine, encode_command, encode_once};
use crate::replica::{ProposeError, into_result};
use crate::runtime::{Claim, Rejection};
use crate::testing::process::{Input, Submission};
use crate::testing::server::EPOCH;
#[cfg(test)]
use crate::timestamp::Timestamp;

/// How long a request waits, in virtual time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies a proposed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    pub(crate) server: Pid,
    pub(crate) start: u64,
    pub(super) number: u64,
}

/// Identifies a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadTicket {
    pub ticket: Ticket,
}

/// Identifies an administrative call, such as a membership change or a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallTicket {
    pub ticket: Ticket,
}

impl<M: StateMachine> Cluster<M> {
    /// Proposes a command at a server, without waiting. If the server's queue is full, the command
    /// enters it as soon as there is space.
    ///
    /// # Panics
    ///
    /// Panics if the server does not run, or if the command does not survive encoding.
    #[expect(clippy::needless_pass_by_value, reason = "the command moves to the state machine")]
    pub fn propose(&mut self, server: Pid, command: M::Command) -> Ticket {
        let space_use = SpaceUse::of::<M>(&command);
        let command = encode_command::<M>(&command).expect("the command survives encoding");
        self.enqueue(server, command, space_use)
    }

    /// Proposes a command with an id from [`request_id`](Self::request_id), as
    /// [`Replica::submit_once`](crate::Replica::submit_once) does.
    ///
    /// # Panics
    ///
    /// As for [`propose`](Self::propose).
    #[expect(clippy::needless_pass_by_value, reason = "the command moves to the state machine")]
    pub fn propose_once(&mut self, server: Pid, id: RequestId, command: M::Command) -> Ticket {
        self.propose_once_as::<M>(server, None, id, &command)
    }

    /// Works like `propose_once`, but encodes the command as the program version `V` does (see
    /// [`deploy`](Self::deploy)). If `owner` is given, the request id is scoped to that owner.
    pub(crate) fn propose_once_as<V: StateMachine>(
        &mut self,
        server: Pid,
        owner: Option<&str>,
        id: RequestId,
        command: &V::Command,
    ) -> Ticket {
        let space_use = SpaceUse::of::<V>(command);
        let command = encode_once::<V>(owner, id, command).expect("the command survives encoding");
        self.enqueue(server, command, space_use)
    }

    /// Returns a new request id. Unlike [`RequestId::new`], it uses the virtual time and is derived
    /// from the seed.
    pub fn request_id(&mut self) -> RequestId {
        let mut random = [0; 10];
        self.random.fill(&mut random);
        RequestId::from_parts(EPOCH + self.now(), random)
    }

    /// Returns what [`Replica::cluster_time_local`](crate::Replica::cluster_time_local) would
    /// return.
    #[cfg(test)]
    pub(crate) fn time(&self, server: Pid) -> Timestamp {
        self.process(server).expect("the server runs").parts.engine.cluster_time()
    }

    fn enqueue(&mut self, server: Pid, command: OpenBatch, space_use: SpaceUse) -> Ticket {
        let ticket = self.next_ticket(server);
        let Some(process) = &mut self.server(server).process else {
            panic!("server {server} does not run")
        };
        process.retries.push_back(Submission { ticket: ticket.number, command, space_use });
        self.submit_commands(server);
        ticket
    }

    /// Moves the commands in a server's `retries` into its command queue, until none are left or
    /// the queue is full.
    pub(super) fn submit_commands(&mut self, server: Pid) {
        while let Some(process) = self.servers.get_mut(&server).and_then(|it| it.process.as_mut()) {
            let Some(next) = process.retries.front() else { return };
            let claim = match process.commands.submit(next.command.clone(), next.space_use) {
                Ok(claim) => claim,
                Err(Rejection::Refused(refusal)) => Claim::refused(refusal),
                Err(Rejection::Busy | Rejection::Stopped) => return,
            };
            self.claims.insert(next.ticket, claim);
            process.retries.pop_front();
            self.wake_if_signalled(server);
        }
    }

    /// Returns the response to a command, if it has arrived.
    pub fn response(&self, ticket: Ticket) -> Option<M::Response> {
        // The error is dropped here, because callers get it from the method `error`.
        into_result(self.outcome(ticket)?).ok()
    }

    /// Returns the error that arrived instead of a response, such as
    /// [`NotUpgraded`](ProposeError::NotUpgraded) or [`NoSpace`](ProposeError::NoSpace).
    pub fn error(&self, ticket: Ticket) -> Option<ProposeError<M::Response>> {
        match self.refusal(ticket) {
            Some(refusal) => Some(refusal.into()),
            None => into_result(self.outcome(ticket)?).err(),
        }
    }

    /// Returns why a command never left its server. Such a command has no outcome.
    pub(crate) fn refusal(&self, ticket: Ticket) -> Option<Refusal> {
        self.claims.get(&ticket.number)?.refusal()
    }

    pub(crate) fn outcome(&self, ticket: Ticket) -> Option<Outcome<'_>> {
        self.claims.get(&ticket.number)?.outcome()
    }

    /// Lets time pass until the response arrives, for at most a minute. Returns `None` if it does
    /// not.
    pub fn wait(&mut self, ticket: Ticket) -> Option<M::Response> {
        self.run_until(TIMEOUT, |cluster| {
            cluster.outcome(ticket).is_some()
                || cluster.refusal(ticket).is_some()
                || !cluster.can_answer(ticket)
        });
        self.response(ticket)
    }

    /// Reads the state as [`Replica::read`](crate::Replica::read) does: the closure sees every
    /// command that was answered before this call. Lets time pass until that is possible, for at
    /// most a minute. Returns `None` if it is not, or if the server does not run.
    ///
    /// # Panics
    ///
    /// Panics if the server runs [another version](Self::deploy).
    pub fn read<R>(&mut self, server: Pid, read: impl FnOnce(&M) -> R) -> Option<R> {
        let begun = self.begin_read(server)?;
        self.run_until(TIMEOUT, |cluster| {
            cluster.is_read_ready(begun) || cluster.refusal(begun.ticket).is_some()
        });
        if self.is_read_ready(begun) { self.read_local(server, read) } else { None }
    }

    /// Reads a server's local copy of the state, which may be stale. Returns `None` if the server
    /// is not running.
    ///
    /// # Panics
    ///
    /// Panics if the server runs [another version](Self::deploy).
    pub fn read_local<R>(&self, server: Pid, read: impl FnOnce(&M) -> R) -> Option<R> {
        self.read_local_as::<M, R>(server, read)
    }

    /// Reads the local copy of a server that runs [another version](Self::deploy) of the state
    /// machine. Returns `None` if the server is not running.
    ///
    /// # Panics
    ///
    /// Panics if its state machine is not a `V`.
    pub fn read_local_as<V: StateMachine, R>(
        &self,
        server: Pid,
        read: impl FnOnce(&V) -> R,
    ) -> Option<R> {
        let Some(machine) = self.process(server)?.machine.downcast_ref::<SharedMachine<V>>() else {
            panic!("server {server} runs another version; use `read_local_as` with its type")
        };
        // A read fails only after the state machine has failed, which also ends the process.
        machine.read(Duration::ZERO, read).ok()
    }

    /// Begins a linearizable read, if the server runs.
    pub(crate) fn begin_read(&mut self, server: Pid) -> Option<ReadTicket> {
        let claim = self.process(server)?.reads.submit();
        self.wake_if_signalled(server);
        let ticket = self.next_ticket(server);
        self.claims.insert(ticket.number, claim);
        Some(ReadTicket { ticket })
    }

    pub(crate) fn is_read_ready(&self, read: ReadTicket) -> bool {
        self.can_answer(read.ticket) && self.outcome(read.ticket).is_some()
    }

    /// Sends an administrative call to a server. If the server is not running, the call never gets
    /// a result.
    pub(crate) fn call(&mut self, server: Pid, call: Call, timeout: Duration) -> CallTicket {
        let ticket = self.next_ticket(server);
        self.push(server, Input::Call(ticket.number, call, timeout));
        CallTicket { ticket }
    }

    pub(crate) fn transfer_leadership(&mut self, server: Pid, to: Pid) -> CallTicket {
        self.call(server, Call::TransferLeadership(to), self.settings.election_timeouts(10))
    }

    /// Returns whether the process that received the ticket's request is still running.
    pub(crate) fn can_answer(&self, ticket: Ticket) -> bool {
        let server = self.servers.get(&ticket.server);
        server.is_some_and(|server| server.starts == ticket.start && server.process.is_some())
    }

    /// Gives the engine a turn if a new command or read needs one.
    fn wake_if_signalled(&mut self, server: Pid) {
        if self.process(server).is_some_and(|process| process.signal.try_recv().is_ok()) {
            self.wake(server);
        }
    }

    fn next_ticket(&mut self, server: Pid) -> Ticket {
        self.tickets += 1;
        Ticket { server, start: self.server(server).starts, number: self.tickets }
    }
}
