//! What only the tests of this library do with a cluster.

use raft_cluster::Pid;

use super::{SILENCE_DETECTION, Server, address};
use crate::machine::StateMachine;
use crate::status::Status;
use crate::storage::SimulatedDisk;
use crate::testing::cluster::reads::ReadTicket;
use crate::testing::cluster::{Cluster, Ticket};

impl<M: StateMachine> Cluster<M> {
    /// Adds a server with an empty disk, and starts it. Its configuration lists these servers.
    pub(in crate::testing) fn add_server(&mut self, pid: Pid, listed: &[Pid]) {
        self.servers.insert(pid, Server::new(listed.to_vec(), self.new_disk()));
        self.start(pid);
    }

    /// Asks a running server to change the members.
    pub(in crate::testing) fn reconfigure(
        &mut self,
        server: Pid,
        members: impl IntoIterator<Item = Pid>,
    ) {
        let id = self.random.u64(1..);
        let members = members.into_iter().map(|pid| (pid, address(pid))).collect();
        if let Some(process) = &mut self.server(server).process {
            process.engine.reconfigure(id, members);
            self.wake(server);
        }
    }

    /// Repairs the connection from one server to another. The transport of the receiver reports at once
    /// that it is connected, and takes a while to notice that the other direction is still broken.
    pub(in crate::testing) fn join(&mut self, from: Pid, to: Pid) {
        self.network.join(from, to);
        let start = self.server(from).starts;
        let receiver = self.server(to);
        receiver.links.insert(from, start);
        if let Some(process) = &mut receiver.process {
            process.engine.connected(from);
        }
        self.notice_links(SILENCE_DETECTION);
    }

    /// Returns the members according to the server that has committed most.
    pub(in crate::testing) fn members(&self) -> Vec<Pid> {
        let consensus = |server: &Server<M>| {
            let consensus = server.process.as_ref()?.engine.consensus();
            let membership = consensus.log().membership_at(consensus.commit());
            Some((consensus.commit(), membership.members.keys().copied().collect()))
        };
        self.servers.values().filter_map(consensus).max().map_or(Vec::new(), |(_, members)| members)
    }

    /// Returns the status of a running server.
    pub(in crate::testing) fn status(&self, pid: Pid) -> Option<Status> {
        Some(self.servers.get(&pid)?.process.as_ref()?.engine.status())
    }

    /// Returns the servers that the cluster shall consist of, if it does not yet.
    pub(in crate::testing) fn open_target(&self) -> Option<Vec<Pid>> {
        let Some(leader) = self.leader() else { return Some(Vec::new()) };
        let process = self.servers[&leader].process.as_ref()?;
        let membership = process.engine.consensus().log().membership();
        (!membership.has_reached_target()).then(|| membership.target.servers.clone())
    }

    /// Returns the running servers whose lists do not connect them with this one, not even through others.
    pub(in crate::testing) fn unknown_to(&self, pid: Pid) -> Vec<Pid> {
        let knows = |a: Pid, b: Pid| self.servers[&a].process.as_ref().is_some_and(|a| a.knows(b));
        let mut unknown: Vec<Pid> = self.running().filter(|other| *other != pid).collect();
        let mut found = vec![pid];
        while let Some(a) = found.pop() {
            let known: Vec<Pid>;
            (known, unknown) = unknown.iter().partition(|&&b| knows(a, b) && knows(b, a));
            found.extend(known);
        }
        unknown
    }

    /// Starts a server again, with a configuration that lists all servers.
    pub(in crate::testing) fn update_configuration(&mut self, pid: Pid) {
        self.kill(pid);
        self.server(pid).listed = self.pids();
        self.start(pid);
    }

    /// Returns the running server with the most recent log.
    pub(in crate::testing) fn most_recent(&self) -> Option<Pid> {
        let last =
            |pid: &Pid| Some(self.servers[pid].process.as_ref()?.engine.consensus().log().last());
        self.running().max_by_key(last)
    }

    /// Kills a server, and gives it an empty disk.
    pub(in crate::testing) fn wipe(&mut self, pid: Pid) {
        self.kill(pid);
        self.server(pid).disk = self.new_disk();
    }

    /// Returns whether no majority is possible without these servers, according to the log of another one.
    pub(in crate::testing) fn needs_one_of(&self, pids: &[Pid]) -> bool {
        let others = self.servers.iter().filter(|(pid, _)| !pids.contains(pid));
        let processes = others.filter_map(|(_, server)| server.process.as_ref());
        let views = processes.map(|process| process.engine.consensus().log().membership());
        let mut views = views.filter(|view| !view.members.is_empty()).peekable();
        let is_stuck = views.peek().is_none()
            || views.any(|view| !view.has_majority(|pid| !pids.contains(&pid)));
        is_stuck && !pids.is_empty()
    }

    /// Returns how many bytes the log of a running server takes in memory.
    pub(in crate::testing) fn log_size(&self, pid: Pid) -> usize {
        let process = self.servers[&pid].process.as_ref();
        process.map_or(0, |process| process.engine.consensus().log().size())
    }

    /// Returns how many entries a server knows to be committed.
    pub(in crate::testing) fn committed(&self, pid: Pid) -> u64 {
        let process = self.servers[&pid].process.as_ref();
        process.map_or(0, |process| process.engine.consensus().commit())
    }

    pub(in crate::testing) fn disk(&self, pid: Pid) -> &SimulatedDisk {
        &self.servers[&pid].disk
    }

    /// Returns whether the process that proposed a command still runs.
    pub(in crate::testing) fn can_answer(&self, ticket: Ticket) -> bool {
        self.runs(ticket.server, ticket.start)
    }

    /// Returns whether the process that began a read still runs.
    pub(in crate::testing) fn can_end(&self, ticket: ReadTicket) -> bool {
        self.runs(ticket.server, ticket.start)
    }
}
