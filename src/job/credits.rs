//! Flow control: limits how much of each source's messages an inbox holds.
//!
//! A server sends only what its reader has allowed. The reader can therefore always empty the inbox
//! of its `Server`, and a status never waits there behind messages that the closure does not read.
//!
//! Each source begins with credit for one [`WINDOW`], which needs no message.

use std::collections::{BTreeMap, VecDeque};

use crate::id::Pid;
use crate::message::Recipient;

/// A source may send another message while less than this weight is unread. Only a deadlock widens
/// the window.
pub(super) const WINDOW: u64 = 4 << 20;

/// Credit is given in steps of at least this weight, because each step costs a message.
const STEP: u64 = WINDOW / 4;

/// Returns about how many bytes a message of this size takes in an inbox.
pub(super) fn weight(size: usize) -> u64 {
    size as u64 + 100
}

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
    /// The credit that we have got. It is 0 unless that server reads from us.
    allowed: u64,
    pub(super) received: u64,
    read: u64,
    /// The credit that we have given.
    pub(super) granted: u64,
    /// The weight of unread messages at which that server has to wait. It is 0 unless we read from
    /// that server.
    window: u64,
}

impl Credits {
    pub(super) fn new(pid: Pid, servers: &[Pid]) -> Self {
        let accounts = servers.iter().map(|&server| (server, Account::default())).collect();
        Self { pid, accounts, unread: VecDeque::new() }
    }

    /// Learns whom we read from, and who reads from us. Nobody has credit before this call.
    pub(super) fn open(&mut self, sources: &[Pid], readers: &[Pid]) {
        for (server, account) in &mut self.accounts {
            if sources.contains(server) {
                account.window = WINDOW;
                account.granted = WINDOW;
            }
            if readers.contains(server) {
                account.allowed = WINDOW;
            }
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
            _ => self.recipients(to).find(|(_, it)| !it.is_reader()).map(|(&server, _)| server),
        }
    }

    pub(super) fn may_send(&self, to: Recipient) -> bool {
        match to {
            Recipient::Peer(peer) => self.accounts.get(&peer).is_some_and(Account::has_credit),
            Recipient::Broadcast => self.recipients(to).all(|(_, account)| account.has_credit()),
        }
    }

    /// Returns the servers whose credit a message with this recipient has to wait for.
    pub(super) fn missing_for(&self, to: Recipient) -> Vec<Pid> {
        let missing = self.recipients(to).filter(|(_, account)| !account.has_credit());
        missing.map(|(&server, _)| server).collect()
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
        self.update(from, |account| account.allowed = account.allowed.max(credit));
    }

    pub(super) fn handle_received(&mut self, from: Pid, size: usize) {
        self.update(from, |account| account.received += weight(size));
        self.unread.push_back((from, weight(size)));
    }

    /// Records that the closure has read all but the newest `unread` messages. Returns whether it
    /// has read any since the last call.
    pub(super) fn handle_reading(&mut self, unread: usize) -> bool {
        let count = self.unread.len().saturating_sub(unread);
        for (from, weight) in self.unread.drain(..count) {
            if let Some(account) = self.accounts.get_mut(&from) {
                account.read += weight;
            }
        }
        count > 0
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

    /// Returns whether a source has used up the credit that we have given.
    pub(super) fn has_exhausted_source(&self) -> bool {
        self.accounts.values().any(Account::is_exhausted)
    }

    /// Lets a source that has used up its credit send as much again as is unread, which at least
    /// doubles its window. The window stays wide, so that a program with many large rounds runs
    /// into a deadlock only once.
    pub(super) fn widen(&mut self, source: Pid) {
        self.update(source, |account| {
            if account.is_exhausted() {
                account.window = 2 * account.window.max(account.received - account.read);
            }
        });
    }

    /// Gives credit for the messages that were read, and returns the sources that got some.
    pub(super) fn grant(&mut self) -> Vec<Pid> {
        let mut credited = Vec::new();
        for (&server, account) in &mut self.accounts {
            if account.is_owed_credit(account.read) {
                account.granted = account.read + account.window;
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

    fn is_reader(&self) -> bool {
        self.allowed > 0
    }

    fn is_source(&self) -> bool {
        self.window > 0
    }

    fn is_exhausted(&self) -> bool {
        self.is_source() && self.received >= self.granted
    }

    fn is_owed_credit(&self, read: u64) -> bool {
        self.is_source() && read + self.window >= self.granted + STEP
    }
}
