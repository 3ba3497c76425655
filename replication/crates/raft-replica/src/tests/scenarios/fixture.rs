//! The steps and checks that the scenarios share.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut, Range};

use bytes::Bytes;

use super::*;
use crate::engine::Call;
use crate::id::{MemberId, Term};
use crate::membership::{Servers, Suffrage};
use crate::testing::Ticket;
use crate::testing::process::Input;

/// Returns a configuration file with permanent learners.
pub(super) fn roles(voters: &[Pid], learners: &[Pid]) -> Servers {
    let mut servers = file(learners.iter().copied());
    for address in servers.values_mut() {
        address.suffrage = Suffrage::Learner;
    }
    servers.extend(file(voters.iter().copied()));
    servers
}

#[derive(Debug)]
pub(super) struct Scenario(pub Cluster<Recorder>);

/// Each constructor but the first returns an idle cluster that server 1 leads.
impl Scenario {
    /// Returns servers that are starting for the first time.
    pub(super) fn starting(servers: u32, seed: u64) -> Self {
        Self(Cluster::new(servers, seed, Recorder::default))
    }

    pub(super) fn new(servers: u32) -> Self {
        Self::with_seed(servers, 1)
    }

    pub(super) fn with_seed(servers: u32, seed: u64) -> Self {
        Self::starting(servers, seed).bootstrapped()
    }

    /// Returns servers that take a snapshot after about 50 small commands in a batch, or 10 single
    /// ones.
    pub(super) fn with_small_log(servers: u32) -> Self {
        Self::with(servers, small_log(), Recorder::default)
    }

    pub(super) fn with(
        servers: u32,
        settings: Settings,
        machine: impl FnMut() -> Recorder + 'static,
    ) -> Self {
        Self(Cluster::with_settings(servers, 1, settings, machine)).bootstrapped()
    }

    pub(super) fn with_file(file: &Servers) -> Self {
        Self(Cluster::with_file(file, 1, Settings::default(), Recorder::default)).bootstrapped()
    }

    fn bootstrapped(mut self) -> Self {
        let time = self.settings.election_timeouts(1);
        self.run(time);
        assert_eq!(self.leader(), Some(ONE), "{self:#?}");
        self
    }
}

/// Commands and reads.
impl Scenario {
    pub(super) fn submit(&mut self, server: Pid, command: impl Into<Command>) -> Ticket {
        self.propose(server, command.into().encode())
    }

    pub(super) fn submit_all(
        &mut self,
        server: Pid,
        commands: impl IntoIterator<Item: Into<Command>>,
    ) -> Vec<Ticket> {
        commands.into_iter().map(|command| self.submit(server, command)).collect()
    }

    /// Waits for the response to a command, and checks it.
    #[track_caller]
    pub(super) fn expect_response(&mut self, ticket: Ticket, command: impl Into<Command>) {
        assert_eq!(self.wait(ticket), Some(command.into().response()), "{self:#?}");
    }

    /// Proposes commands together, and waits for their responses. Returns how long that took.
    #[track_caller]
    pub(super) fn write(
        &mut self,
        server: Pid,
        commands: impl IntoIterator<Item: Into<Command>> + Clone,
    ) -> Duration {
        let start = self.now();
        let tickets = self.submit_all(server, commands.clone());
        for (ticket, command) in tickets.into_iter().zip(commands) {
            self.expect_response(ticket, command);
        }
        self.now() - start
    }

    /// Writes the commands 0 to 9, and returns a backup.
    pub(super) fn write_and_back_up(&mut self) -> Vec<u8> {
        self.write(ONE, 0..10);
        self.backup(ONE).unwrap()
    }

    /// Proposes a command every 5 ms at each of these servers. Returns the longest time without a
    /// response.
    pub(super) fn load(&mut self, servers: &[Pid], time: Duration) -> Duration {
        let end = self.now() + time;
        let mut longest = Duration::ZERO;
        let mut clients = vec![(VecDeque::new(), self.now()); servers.len()];
        while self.now() < end {
            for (&server, (tickets, answered_at)) in servers.iter().zip(&mut clients) {
                tickets.push_back(self.submit(server, 0));
                while self.response(tickets[0]).is_some() {
                    tickets.pop_front();
                    *answered_at = self.now();
                }
                longest = longest.max(self.now() - *answered_at);
            }
            self.run(millis(5));
        }
        longest
    }

    /// Checks that no response under [`load`](Self::load) takes as long as `limit`.
    #[track_caller]
    pub(super) fn assert_available(&mut self, servers: &[Pid], time: Duration, limit: Duration) {
        let gap = self.load(servers, time);
        assert!(gap < limit, "no response for {gap:?}: {self:#?}");
    }

    /// Checks that a server answers neither a command nor a read for a while.
    #[track_caller]
    pub(super) fn assert_unavailable(&mut self, server: Pid, id: u64) {
        let ticket = self.submit(server, id);
        let read = self.begin_read(server).unwrap();
        let is_answered = self
            .run_until(seconds(10), |it| it.outcome(ticket).is_some() || it.is_read_ready(read));
        assert!(!is_answered, "{self:#?}");
    }

    /// Checks which commands a linearizable read sees.
    #[track_caller]
    pub(super) fn assert_reads(&mut self, server: Pid, ids: Range<u64>) {
        let seen = self.read(server, |recorder| recorder.ids.clone());
        assert_eq!(seen, Some(ids.collect()), "{self:#?}");
    }

    /// Returns how many commands a server has applied.
    pub(super) fn count(&self, server: Pid) -> usize {
        self.read_local(server, |recorder| recorder.ids.len()).unwrap()
    }
}

/// Operations, faults and states.
impl Scenario {
    #[track_caller]
    pub(super) fn until(&mut self, holds: impl Fn(&Cluster<Recorder>) -> bool) {
        assert!(self.run_until(seconds(30), holds), "{self:#?}");
    }

    /// Starts join-only servers with empty disks.
    pub(super) fn add(&mut self, servers: &[Pid], listed: &[Pid]) {
        for &pid in servers {
            self.install(pid, file(listed.iter().copied())).is_join_only = true;
            self.start(pid);
        }
    }

    #[track_caller]
    pub(super) fn try_change(&mut self, server: Pid, file: &Servers) -> Result<(), CallError> {
        let call = self.call(server, Call::Reconfigure(file.clone()), seconds(60));
        self.wait_for_result(call).expect("the server has stopped")
    }

    /// Changes the members, and waits for the success.
    #[track_caller]
    pub(super) fn change(&mut self, server: Pid, members: &[Pid]) {
        assert_eq!(self.try_change(server, &file(members.iter().copied())), Ok(()), "{self:#?}");
        let status = self.status(server).unwrap();
        let voters = status.members.iter().map(|member| member.voter.then_some(&member.pid));
        assert!(voters.eq(members.iter().map(Some)), "{self:#?}");
    }

    #[track_caller]
    pub(super) fn elect(&mut self, server: Pid) {
        let call = self.transfer_leadership(server, server);
        assert_eq!(self.wait_for_result(call), Some(Ok(())), "{self:#?}");
    }

    /// Waits until a server knows that its promotion is committed.
    #[track_caller]
    pub(super) fn wait_for_promotion(&mut self, server: Pid) {
        self.until(|it| {
            it.raft(server).is_some_and(|raft| raft.committed_membership().is_voter(raft.id()))
        });
    }

    pub(super) fn kill_all(&mut self, servers: &[Pid]) {
        for &pid in servers {
            self.kill(pid);
        }
    }

    /// Starts new processes. Kills the old ones, if they run.
    pub(super) fn restart(&mut self, servers: &[Pid]) {
        self.kill_all(servers);
        for &pid in servers {
            self.start(pid);
        }
    }

    /// Restarts servers with another file. Each one uses its last key.
    pub(super) fn restart_with(&mut self, servers: &[Pid], file: &Servers) {
        for pid in servers {
            let server = self.server(*pid);
            server.file = file.clone();
            server.key = file[pid].keys.last().cloned();
        }
        self.restart(servers);
    }

    /// Breaks the links between two groups.
    pub(super) fn separate(&mut self, group: &[Pid], others: &[Pid]) {
        for &one in group {
            for &other in others {
                self.cut(one, other);
                self.cut(other, one);
            }
        }
    }

    pub(super) fn isolate(&mut self, server: Pid) {
        self.separate(&[server], &self.pids());
    }

    /// Lets time pass. Returns the packets that one server received from another.
    pub(super) fn capture(&mut self, from: Pid, to: Pid, time: Duration) -> BTreeSet<Bytes> {
        let packets = RefCell::new(BTreeSet::new());
        self.run_until(time, |it| {
            for input in &it.process(to).unwrap().inputs {
                let Input::Packet(sender, bytes) = input else { continue };
                if *sender == from {
                    packets.borrow_mut().insert(bytes.clone());
                }
            }
            false
        });
        assert!(!packets.borrow().is_empty());
        packets.into_inner()
    }

    /// Returns the names of the files that contain a text.
    pub(super) fn files(&self, server: Pid, text: &str) -> Vec<String> {
        self.disk(server).names().into_iter().filter(|name| name.contains(text)).collect()
    }

    pub(super) fn id(&self, server: Pid) -> MemberId {
        self.raft(server).unwrap().id()
    }

    pub(super) fn term(&self, server: Pid) -> Term {
        self.raft(server).unwrap().term()
    }

    #[track_caller]
    pub(super) fn assert_status(&self, server: Pid, text: &str) {
        let status = self.status(server).expect("the server runs").to_string();
        assert!(status.contains(text), "{status}: {self:#?}");
    }
}

impl Deref for Scenario {
    type Target = Cluster<Recorder>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Scenario {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
