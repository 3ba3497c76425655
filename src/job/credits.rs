//! Flow control: limits how much of each source's messages an inbox holds.
//!
//! A server sends only what its reader has allowed. The reader can therefore always empty the inbox
//! of its `Server`, and a status never waits there behind messages that the closure does not read.
//!
//! A reader gives its first credit when it begins, and only to its sources. So no message arrives
//! before the reader's view is final.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::id::Pid;
use crate::message::Recipient;

/// A source may send another message while less than this weight is unread.
pub(super) const WINDOW: u64 = 4 << 20;

/// Credit is given in steps of at least this weight, because each step costs a status.
const STEP: u64 = WINDOW / 4;

/// Returns about how many bytes a message of this size takes in an inbox.
pub(super) fn weight(size: usize) -> u64 {
    size as u64 + 100
}

/// The sources of each server.
pub(super) type Graph<'a> = BTreeMap<Pid, &'a [Pid]>;

#[derive(Debug)]
pub(super) struct Credits {
    pid: Pid,
    /// One for each server, including this one.
    accounts: BTreeMap<Pid, Account>,
    /// The sender and the weight of each message in the inbox, from the oldest to the newest.
    unread: VecDeque<(Pid, u64)>,
}

/// The traffic with one server. All numbers are total weights since the beginning.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Account {
    pub(super) sent: u64,
    /// The credit that we have got.
    allowed: u64,
    pub(super) received: u64,
    read: u64,
    /// The credit that we have given.
    pub(super) granted: u64,
    /// Whether we read from that server.
    is_source: bool,
    /// Whether that server reads from us.
    is_reader: bool,
    /// Whether messages can get from us to that server and back, directly or through others.
    is_on_cycle: bool,
}

impl Credits {
    pub(super) fn new(pid: Pid, servers: &[Pid]) -> Self {
        let accounts = servers.iter().map(|&server| (server, Account::default())).collect();
        Self { pid, accounts, unread: VecDeque::new() }
    }

    /// Learns who reads from whom. Nothing is granted before this call.
    pub(super) fn open(&mut self, graph: &Graph<'_>) {
        let reads = |reader, source| graph.get(&reader).is_some_and(|all| all.contains(&source));
        let upstream = reachable(self.pid, graph, reads);
        let downstream = reachable(self.pid, graph, |source, reader| reads(reader, source));
        for (&server, account) in &mut self.accounts {
            account.is_source = reads(self.pid, server);
            account.is_reader = reads(server, self.pid);
            account.is_on_cycle = upstream.contains(&server) && downstream.contains(&server);
        }
    }

    pub(super) fn account(&self, server: Pid) -> Account {
        self.accounts.get(&server).copied().unwrap_or_default()
    }

    /// Returns the servers that get a message with this recipient, and their accounts.
    fn recipients(&self, to: Recipient) -> impl Iterator<Item = (&Pid, &Account)> {
        self.accounts.iter().filter(move |&(&server, _)| match to {
            Recipient::Peer(peer) => server == peer,
            Recipient::Broadcast => server != self.pid,
        })
    }

    /// Returns a recipient that does not read from us, and so will never give credit.
    pub(super) fn non_reader(&self, to: Recipient) -> Option<Pid> {
        match to {
            Recipient::Peer(peer) if !self.accounts.contains_key(&peer) => Some(peer),
            _ => self.recipients(to).find(|(_, it)| !it.is_reader).map(|(&server, _)| server),
        }
    }

    pub(super) fn may_send(&self, to: Recipient) -> bool {
        match to {
            Recipient::Peer(peer) => self.accounts.get(&peer).is_some_and(Account::has_credit),
            Recipient::Broadcast => self.recipients(to).all(|(_, account)| account.has_credit()),
        }
    }

    pub(super) fn handle_sent(&mut self, to: Recipient, size: usize) {
        match to {
            Recipient::Peer(peer) => self.update(peer, |account| account.sent += weight(size)),
            Recipient::Broadcast => {
                for (&server, account) in &mut self.accounts {
                    if server != self.pid {
                        account.sent += weight(size);
                    }
                }
            }
        }
    }

    pub(super) fn handle_credit(&mut self, from: Pid, credit: u64) {
        self.update(from, |account| account.allowed = credit);
    }

    pub(super) fn handle_received(&mut self, from: Pid, size: usize) {
        self.update(from, |account| account.received += weight(size));
        self.unread.push_back((from, weight(size)));
    }

    /// Records that the closure has read all but the newest `unread` messages.
    pub(super) fn handle_reading(&mut self, unread: usize) {
        let count = self.unread.len().saturating_sub(unread);
        for (from, weight) in self.unread.drain(..count) {
            if let Some(account) = self.accounts.get_mut(&from) {
                account.read += weight;
            }
        }
    }

    fn update(&mut self, server: Pid, change: impl FnOnce(&mut Account)) {
        if let Some(account) = self.accounts.get_mut(&server) {
            change(account);
        }
    }

    /// Returns the sender of the oldest unread message.
    pub(super) fn first_unread(&self) -> Option<Pid> {
        self.unread.front().map(|&(from, _)| from)
    }

    /// Gives credit for the messages that were read, and returns the sources that got some.
    ///
    /// `blocked_by` is the recipient of the message that a full outbox waits behind. If that is a
    /// server on a cycle with this one, it may in turn be waiting for us, while our closure is
    /// stuck in `send` and cannot read. So the sources on that cycle then get credit for unread
    /// messages too. Every deadlock of full outboxes is such a cycle, and this breaks it.
    pub(super) fn grant(&mut self, blocked_by: Option<Recipient>) -> Vec<Pid> {
        let waits_for_cycle = blocked_by.is_some_and(|to| {
            self.recipients(to).any(|(_, account)| account.is_on_cycle && !account.has_credit())
        });
        let mut credited = Vec::new();
        for (&server, account) in &mut self.accounts {
            let takes_all = waits_for_cycle && account.is_on_cycle;
            let taken = if takes_all { account.received } else { account.read };
            if account.is_owed_credit(taken) {
                account.granted = taken + WINDOW;
                credited.push(server);
            }
            if server == self.pid {
                account.allowed = account.granted;
            }
        }
        credited
    }

    /// Returns whether a source will be owed credit once the closure has read its messages.
    pub(super) fn awaits_reading(&self) -> bool {
        self.accounts.values().any(|account| account.is_owed_credit(account.received))
    }
}

impl Account {
    fn has_credit(&self) -> bool {
        self.sent < self.allowed
    }

    fn is_owed_credit(&self, taken: u64) -> bool {
        self.is_source && taken + WINDOW >= self.granted + STEP
    }
}

/// Returns the servers that are one or more steps away from `start`.
fn reachable(start: Pid, graph: &Graph<'_>, is_step: impl Fn(Pid, Pid) -> bool) -> BTreeSet<Pid> {
    let mut found = BTreeSet::new();
    let mut open = vec![start];
    while let Some(from) = open.pop() {
        for &to in graph.keys() {
            if is_step(from, to) && found.insert(to) {
                open.push(to);
            }
        }
    }
    found
}
