//! A cluster under observation, and the tools of its operator.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::divergence::Divergence;
use super::durability::Durability;
use super::feeds::FeedReader;
use super::history::History;
use super::inquiries::Inquiries;
use super::interceptor::Interceptor;
use super::keys::Keys;
use super::leadership::Handovers;
use super::members::Members;
use super::outcomes::{Operation, Outcomes};
use super::protocol::Protocol;
use super::steps::Steps;
use super::*;
use crate::RequestId;
use crate::engine::packet::{Content, Packet, PeerIdentity};
use crate::engine::{Call, ReconfigureUntil};
use crate::entry::Payload;
use crate::id::{LogId, MemberId};
use crate::membership::{Address, Membership, Servers};
use crate::storage::SimulatedDisk;
use crate::testing::cluster::{CallTicket, ReadTicket, Ticket};
use crate::tests::journal::{Command, Labelled};

pub(super) struct Site {
    pub cluster: Journals,
    pub checks: Rc<RefCell<Checks>>,
    /// Gets the packets after the checks, during a storm.
    pub interceptor: Rc<RefCell<Option<Interceptor>>>,
    /// The calls that the state machines received.
    pub record: Record,
    /// The offset of a correct clock.
    pub epoch: Duration,
    /// The commands that a client submitted as one long backlog.
    pub backlog: Vec<Ticket>,
    /// The operator forgets `join_only` for this server. If all servers of a file were empty and
    /// lacked that option, they would rightly bootstrap a cluster.
    careless: Pid,
}

/// The checks that run after each turn and each job.
pub(super) struct Checks {
    pub safety: Safety,
    pub members: Members,
    pub history: History,
    /// The state before the first entry of this cluster. It is empty, or that of a backup.
    origin: Model,
    /// The state after the last entry that any server committed.
    pub model: Model,
    pub feed_reader: FeedReader,
    pub outcomes: Outcomes,
    pub inquiries: Inquiries,
    pub divergence: Divergence,
    pub handovers: Handovers,
    durability: Durability,
    keys: Keys,
    steps: Steps,
    protocol: Protocol,
    /// The number of packets sent so far that an idle cluster would not need.
    pub requests_sent: usize,
    /// The server whose snapshot is corrupted on purpose.
    pub rotten: Option<Pid>,
}

impl Checks {
    pub(super) fn new(origin: Model) -> Self {
        Self {
            safety: Safety::default(),
            members: Members::default(),
            history: History::default(),
            model: origin.clone(),
            origin,
            feed_reader: FeedReader::default(),
            outcomes: Outcomes::default(),
            inquiries: Inquiries::default(),
            divergence: Divergence::default(),
            handovers: Handovers::default(),
            durability: Durability::default(),
            keys: Keys::default(),
            steps: Steps::default(),
            protocol: Protocol::default(),
            requests_sent: 0,
            rotten: None,
        }
    }

    /// Returns the state after an entry that any log of this cluster ever contained, even if it was
    /// never committed.
    pub(super) fn model_at(&self, last: LogId) -> Option<Model> {
        let mut model = self.origin.clone();
        for entry in self.safety.entries_up_to(last)? {
            model.apply(entry);
        }
        Some(model)
    }

    fn run(&mut self, cluster: &Journals, pid: Pid, packets: &mut Vec<(Pid, Packet)>) {
        let raft = cluster.raft(pid).unwrap();
        self.members.exclude_broken_promises(raft, packets);
        for (hop, Packet { from, to, content, .. }) in packets.iter() {
            let PeerIdentity { pid: origin, member } = from;
            trace(cluster, format_args!("{pid}>{hop} ({origin} {member} to {to}) {content:?}"));
            self.requests_sent += usize::from(is_request(content));
        }
        self.safety.check(cluster, pid, raft);
        self.advance_model();
        self.protocol.check(cluster, pid, packets);
        if self.rotten != Some(pid) {
            self.durability.check(cluster, pid, raft, packets);
        }
        if cluster.servers[&pid].program.is_some() {
            self.divergence.handle_old_program(pid);
        }
        self.members.check(cluster, pid, self.safety.memberships(), &self.model);
        if self.members.takes_part(cluster, pid, &self.model) {
            self.keys.check(cluster, pid, packets, self.safety.memberships());
        }
        self.steps.check(cluster, pid, packets, &self.model, &self.members);
        self.handovers.check(cluster, pid, packets);
        self.history.check(cluster, pid);
        self.outcomes.check_reports(packets);
        self.outcomes.check(cluster, pid, &mut self.model, &mut self.history);
        self.inquiries.check(cluster, pid, &self.model, &self.members);
    }

    fn advance_model(&mut self) {
        while let Some(entry) = self.safety.committed_after(self.model.index) {
            if let Payload::MarkDiverged(session) = entry.payload {
                self.divergence.check_mark(session, &self.model.membership);
            }
            self.model.apply(entry);
        }
    }
}

/// Returns whether a packet asks for work. Servers outside the cluster may ask to join at any time.
fn is_request(content: &Content) -> bool {
    !matches!(
        content,
        Content::Raft(_)
            | Content::Checksums(..)
            | Content::JoinRequest(_)
            | Content::JoinResponse(_)
    )
}

/// The operations of clients. Each needs a running server, and the checks follow it to its end.
impl Site {
    /// Appends a new command to the journal.
    pub(super) fn append(&mut self, server: Pid, padding: usize) -> Ticket {
        let id = self.checks.borrow().history.next_id();
        let ticket = self.checks.borrow_mut().history.propose(&mut self.cluster, server, padding);
        self.watch(Operation::Append(id as u64), ticket)
    }

    /// Begins an attempt to append a repeatable command of the history.
    pub(super) fn submit_once(
        &mut self,
        server: Pid,
        owner: Option<&str>,
        id: RequestId,
        command: Labelled<1>,
    ) -> Ticket {
        let operation = Operation::Append(command.id);
        // Each server encodes the command with the fields of its own program.
        let ticket = if self.cluster.servers[&server].program.is_some() && command.label.is_none() {
            let old = Labelled { id: command.id, tags: command.tags, label: None };
            let old = Command::AppendLabelled(old);
            self.cluster.propose_once_as::<Journal<0>>(server, owner, id, &old)
        } else {
            let command = Command::AppendLabelled(command);
            self.cluster.propose_once_as::<Journal<1>>(server, owner, id, &command)
        };
        self.watch(operation, ticket)
    }

    /// Proposes a command that does not change the journal.
    pub(super) fn submit(&mut self, server: Pid, command: Command) -> Ticket {
        if let Command::AddBallast(bytes) = &command {
            self.checks.borrow_mut().safety.allow_ballast(bytes.len());
        }
        let is_deletion = matches!(command, Command::DropBallast);
        let ticket = self.cluster.propose(server, command);
        if !is_deletion {
            return self.watch(Operation::OtherCommand, ticket);
        }
        self.checks.borrow_mut().history.handle_deletion(ticket);
        self.watch(Operation::Deletion, ticket)
    }

    pub(super) fn read(&mut self, server: Pid) -> ReadTicket {
        let read = self.checks.borrow_mut().history.read(&mut self.cluster, server);
        self.watch(Operation::Read, read.ticket);
        read
    }

    fn watch(&self, operation: Operation, ticket: Ticket) -> Ticket {
        let Checks { outcomes, model, .. } = &mut *self.checks.borrow_mut();
        outcomes.watch(&self.cluster, model, operation, ticket);
        ticket
    }
}

/// The tools of the operator.
impl Site {
    pub(super) fn new(
        mut cluster: Journals,
        checks: Checks,
        record: Record,
        epoch: Duration,
        careless: Pid,
    ) -> Self {
        let checks = Rc::new(RefCell::new(checks));
        let shared = Rc::clone(&checks);
        let interceptor = Rc::<RefCell<Option<Interceptor>>>::default();
        let shared_interceptor = Rc::clone(&interceptor);
        cluster.observer = Some(Box::new(move |cluster, pid, packets| {
            shared.borrow_mut().run(cluster, pid, packets);
            if let Some(interceptor) = &mut *shared_interceptor.borrow_mut() {
                interceptor.intercept(cluster, pid, packets);
            }
        }));
        Self { cluster, checks, interceptor, record, epoch, backlog: Vec::new(), careless }
    }

    /// Returns the last committed membership.
    pub(super) fn membership(&self) -> Option<Arc<Membership>> {
        self.checks.borrow().safety.memberships().last().cloned()
    }

    /// Returns whether the intact voters stay a majority without a server, also after the steps
    /// that are under way.
    pub(super) fn can_lose(&self, pid: Pid) -> bool {
        let checks = self.checks.borrow();
        checks.safety.possible_memberships().all(|membership| {
            let pid_of = |id: &MemberId| membership.members[id].pid;
            let is_lost = |id: &MemberId| checks.members.is_lost(*id) || pid_of(id) == pid;
            let stays = |id: &MemberId| !is_lost(id) && membership.has_listed_role(*id);
            let lost = membership.members.keys().copied().filter(is_lost).count();
            membership.voters().filter(stays).count() > lost
        })
    }

    pub(super) fn wipe(&mut self, pid: Pid) {
        trace(&self.cluster, format_args!("operator: wipes {pid}"));
        self.checks.borrow_mut().members.handle_loss(pid);
        self.cluster.wipe(pid);
        let server = self.cluster.server(pid);
        server.is_join_only = pid != self.careless || server.file.len() == 1;
    }

    /// Restores an old directory, unless its member was ever the only voter. It would elect itself
    /// without a packet, so no other server could recognize the rollback.
    pub(super) fn roll_back(&mut self, pid: Pid, member: MemberId, disk: SimulatedDisk) {
        let Checks { safety, members, .. } = &mut *self.checks.borrow_mut();
        if !safety.memberships().iter().any(|membership| membership.voters().eq([member])) {
            trace(&self.cluster, format_args!("operator: rolls {pid} back to {member}"));
            members.handle_loss(pid);
            members.handle_rollback(member);
            self.cluster.replace_disk(pid, disk);
        }
    }

    pub(super) fn transfer_leadership(&mut self, server: Pid, to: Pid) {
        self.checks.borrow_mut().handovers.are_requested = true;
        self.cluster.transfer_leadership(server, to);
    }

    pub(super) fn reconfigure(
        &mut self,
        server: Pid,
        file: Servers,
        timeout: Duration,
    ) -> CallTicket {
        trace(&self.cluster, format_args!("operator: asks {server} for {file:?}"));
        let ticket = self.cluster.call(server, Call::Reconfigure(file.clone()), timeout);
        self.checks.borrow_mut().members.handle_call(
            ticket,
            None,
            file,
            ReconfigureUntil::Complete,
        );
        ticket
    }

    /// Changes a list that the operator read, perhaps long ago.
    pub(super) fn reconfigure_from(
        &mut self,
        server: Pid,
        base: Servers,
        file: Servers,
        until: ReconfigureUntil,
    ) {
        trace(&self.cluster, format_args!("operator: asks {server} for {file:?} from {base:?}"));
        let call = Call::ReconfigureFrom { base: base.clone(), servers: file.clone(), until };
        let ticket = self.cluster.call(server, call, Duration::from_secs(5));
        self.checks.borrow_mut().members.handle_call(ticket, Some(base), file, until);
    }

    /// Returns the url and the key that a server really uses.
    pub(super) fn address(&self, pid: Pid) -> Address {
        let server = &self.cluster.servers[&pid];
        Address { keys: server.key.iter().cloned().collect(), ..server.file[&pid].clone() }
    }

    /// Stops a server, and changes its url and its key.
    pub(super) fn set_address(&mut self, pid: Pid, address: Address) {
        self.cluster.kill(pid);
        let server = self.cluster.server(pid);
        server.key = address.keys.last().cloned();
        server.file.insert(pid, address);
    }

    pub(super) fn with_real_urls(&self, mut file: Servers) -> Servers {
        for (pid, address) in &mut file {
            address.url = self.address(*pid).url;
        }
        file
    }

    /// Adds the keys of the servers that the file lists without any. `Replica` refuses such a file.
    pub(super) fn with_first_keys(&self, mut file: Servers) -> Servers {
        for (pid, address) in file.iter_mut().filter(|(_, address)| address.keys.is_empty()) {
            address.keys = self.address(*pid).keys;
        }
        file
    }

    /// Gives a server a file for its next start. Its own entry is corrected, since it would not
    /// start otherwise.
    pub(super) fn copy_file(&mut self, pid: Pid, file: &Servers) {
        let own = self.address(pid);
        let server = self.cluster.server(pid);
        server.file.clone_from(file);
        server.file.retain(|_, address| address.url != own.url);
        server.file.insert(pid, own);
        server.is_join_only |= pid != self.careless || server.file.len() == 1;
    }

    pub(super) fn restart_with(&mut self, pid: Pid, file: &Servers) {
        trace(&self.cluster, format_args!("operator: restarts {pid} with {file:?}"));
        self.cluster.kill(pid);
        self.copy_file(pid, file);
        self.cluster.supervise(pid);
    }
}

/// Shows the servers if a check failed.
impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let cluster = &self.cluster;
            trace(cluster, format_args!("end: {:?} {cluster:#?}", cluster.settings));
            for (pid, server) in &cluster.servers {
                trace(cluster, format_args!("end: {pid} has exited with {:?}", server.exits));
            }
            for (pid, raft) in cluster.rafts() {
                let log = raft.log();
                let peers = &cluster.process(pid).unwrap().peers;
                let own = (raft.id(), self.address(pid), log.last());
                let membership = log.membership();
                trace(
                    cluster,
                    format_args!("end: {pid} {own:x?} {membership:x?}, peers {peers:?}"),
                );
            }
        }
    }
}
