//! Decides which peers the transport connects to, and with which urls and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::settings::{Settings, Setup};
use crate::membership::{Address, Key, Membership, Servers};

/// How many keys the transport accepts for one peer.
const MAX_KEYS: usize = 2;

/// How long this server tries one url of a peer before it switches to the other url, in election
/// timeouts. A peer has two urls if the configuration file and the log disagree.
///
/// `SILENT_TIMEOUT` applies while nothing arrives from the peer. `ONE_WAY_TIMEOUT` applies while
/// the peer's messages arrive, but this server's messages do not reach the peer. In that case this
/// server has the wrong url, and the peer has the right one. `ONE_WAY_TIMEOUT` is shorter so that
/// this server switches first, before the peer abandons its correct url.
const ONE_WAY_TIMEOUT: u32 = 3;
const SILENT_TIMEOUT: u32 = 8;

/// The maximum number of times that `ONE_WAY_TIMEOUT` and `SILENT_TIMEOUT` are doubled after failed
/// attempts. They grow because connecting to a distant peer can take longer than the initial
/// timeouts allow.
const MAX_BACKOFF: u32 = 2;

/// The state of the connections with a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    Up,
    /// This server hears the peer, but the peer does not hear this server.
    OneWay,
    #[default]
    Down,
}

/// Combines the addresses in the configuration file with those in the log, because either source
/// can be out of date.
///
/// If the two sources give different urls for a peer, the server tries them in turn until one
/// works. For keys, the log is the authority.
#[derive(Debug)]
pub(in crate::engine) struct AddressBook {
    settings: Settings,
    me: Pid,
    file: Servers,
    log: Arc<Membership>,
    /// Whether this process has caught up with the committed entries at least once. Until then, its
    /// log may lack a peer's newest key, so the keys in the configuration file are accepted too.
    /// Afterwards, the file's keys are accepted only for servers that the log lists without keys.
    has_caught_up: bool,
    peers: BTreeMap<Pid, Peer>,
    /// The list that was last given to the transport, or `None` before the first one.
    published: Option<Servers>,
}

/// A new list of peers for the transport.
#[derive(Debug)]
pub(in crate::engine) struct PeerChange {
    pub peers: Servers,
    /// The servers that are no longer peers.
    pub dropped: Vec<Pid>,
}

#[derive(Debug, Default)]
struct Peer {
    candidates: Vec<String>,
    keys: Vec<Key>,
    /// The url that the transport uses for this peer. The transport does not allow two peers to
    /// share a url, so this is `None` while every url in `candidates` is assigned to another peer.
    url: Option<String>,
    link: Link,
    /// The time since the url was chosen, or since the link went down.
    tried_for: Duration,
    /// How long the link has been one-way with the current url, meaning that the peer's messages
    /// arrive here but this server's messages do not reach the peer. This is measured separately
    /// from `tried_for`, which also counts the time during which the peer was not running. When a
    /// distant peer starts, the link is briefly one-way even with a correct url. `tried_for` could
    /// already exceed the timeout at that moment, and the url would be abandoned.
    one_way_for: Duration,
    /// How many times the timeouts for this peer have been doubled. The count grows when a url
    /// times out although messages from the peer have arrived, and is reset when the link comes up.
    /// It does not grow while the peer is down, so this server keeps alternating quickly between
    /// the urls, and finds the peer soon after it starts.
    backoff: u32,
}

impl AddressBook {
    pub(super) fn new(setup: &Setup, log: Arc<Membership>) -> Self {
        let peer = |address: &Address| Peer { url: Some(address.url.clone()), ..Peer::default() };
        let mut book = Self {
            settings: setup.settings.clone(),
            me: setup.pid,
            file: setup.listed.clone(),
            log,
            has_caught_up: false,
            peers: setup.listed.iter().map(|(pid, address)| (*pid, peer(address))).collect(),
            published: None,
        };
        book.update_peers();
        book
    }

    pub(in crate::engine) fn file(&self) -> &Servers {
        &self.file
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> {
        self.listed().map(|(pid, ..)| pid)
    }

    /// Returns the keys of a peer, or `None` if the server is not a peer.
    pub(in crate::engine) fn keys(&self, pid: Pid) -> Option<&[Key]> {
        self.peers.get(&pid).filter(|peer| peer.url.is_some()).map(|peer| &peer.keys[..])
    }

    /// Returns the servers on which the configuration file and the cluster's server list disagree.
    /// Either the server's entries differ, or the server is missing from one of the two.
    pub(in crate::engine) fn mismatches(&self) -> Vec<Pid> {
        let file = &self.file;
        let target = &self.log.target;
        let pids: BTreeSet<Pid> = file.keys().chain(target.keys()).copied().collect();
        let differs = |pid: &Pid| !target.is_empty() && file.get(pid) != target.get(pid);
        pids.into_iter().filter(differs).collect()
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        for peer in self.peers.values_mut() {
            peer.tried_for += elapsed;
            if peer.link == Link::OneWay {
                peer.one_way_for += elapsed;
            }
        }
    }

    pub(super) fn handle_link(&mut self, pid: Pid, link: Link) {
        let Some(peer) = self.peers.get_mut(&pid) else { return };
        if peer.link != Link::Down && link == Link::Down {
            peer.tried_for = Duration::ZERO;
        }
        peer.link = link;
        if link == Link::Up {
            peer.one_way_for = Duration::ZERO;
            peer.backoff = 0;
        }
    }

    /// Updates the peers from the latest membership in the log, whether or not it is committed.
    pub(super) fn handle_membership(&mut self, log: &Arc<Membership>) {
        if !Arc::ptr_eq(&self.log, log) {
            self.log = Arc::clone(log);
            self.update_peers();
        }
    }

    pub(super) fn handle_caught_up(&mut self) {
        if !self.has_caught_up {
            self.has_caught_up = true;
            self.update_peers();
        }
    }

    /// Returns the peers that the transport should connect to, if that list has changed since the
    /// last call.
    pub(super) fn poll_peers(&mut self) -> Option<PeerChange> {
        self.try_other_urls();
        if self.published.as_ref().is_some_and(|published| self.matches(published)) {
            return None;
        }
        let mut peers = Servers::new();
        for (pid, url, keys) in self.listed() {
            let keys = keys.iter().cloned().collect();
            peers.insert(pid, Address { url: url.clone(), keys, ..Address::default() });
        }
        let before = self.published.replace(peers.clone()).unwrap_or_default();
        let dropped = before.into_keys().filter(|pid| !peers.contains_key(pid)).collect();
        Some(PeerChange { peers, dropped })
    }

    fn listed(&self) -> impl Iterator<Item = (Pid, &String, &[Key])> {
        self.peers.iter().filter_map(|(pid, peer)| Some((*pid, peer.url.as_ref()?, &peer.keys[..])))
    }

    fn matches(&self, servers: &Servers) -> bool {
        let mut pairs = self.listed().zip(servers.values());
        self.pids().eq(servers.keys().copied())
            && pairs.all(|((_, url, keys), other)| *url == other.url && other.keys.iter().eq(keys))
    }

    fn update_peers(&mut self) {
        let Some(own) = self.file.get(&self.me) else { return };
        let mut before = std::mem::take(&mut self.peers);
        let in_log = self.log.addresses().map(|(pid, _)| pid);
        for pid in self.file.keys().copied().chain(in_log).collect::<BTreeSet<Pid>>() {
            let candidates = self.urls_of(pid, own);
            let keys = self.keys_of(pid, own);
            if pid != self.me && !candidates.is_empty() && keys.is_empty() == own.keys.is_empty() {
                let peer = Peer { candidates, keys, ..before.remove(&pid).unwrap_or_default() };
                self.peers.insert(pid, peer);
            }
        }
    }

    fn urls_of(&self, pid: Pid, own: &Address) -> Vec<String> {
        let in_log = self.log.address(pid);
        // Ignore the url in the configuration file if the log no longer lists this pid, and assigns
        // the same url to another server. In that case the server has been replaced, and the file
        // is outdated.
        let is_replaced = |file: &&Address| {
            let is_taken = self.log.addresses().any(|(_, other)| other.url == file.url);
            self.has_caught_up && in_log.is_none() && is_taken
        };
        let in_file = self.file.get(&pid).filter(|file| !is_replaced(file));
        let urls = in_file.into_iter().chain(in_log).map(|address| address.url.clone());
        urls.filter(|url| *url != own.url).collect()
    }

    fn keys_of(&self, pid: Pid, own: &Address) -> Vec<Key> {
        let in_log = self.log.address(pid).map(|address| &address.keys);
        let trusts_file = !self.has_caught_up || in_log.is_some_and(BTreeSet::is_empty);
        let in_file = self.file.get(&pid).filter(|_| trusts_file).map(|address| &address.keys);
        let is_valid = |key: &&Key| {
            let is_taken = self.log.owner(key).is_some_and(|owner| owner != pid);
            !is_taken && !self.log.revoked.contains(key) && !own.keys.contains(key)
        };
        let former = self.log.former_keys.get(&pid);
        let mut keys = BTreeSet::new();
        for key in [in_file, former, in_log].into_iter().flatten().flatten().filter(is_valid) {
            if keys.len() < MAX_KEYS {
                keys.insert(key.clone());
            }
        }
        keys.into_iter().collect()
    }

    /// Switches to another url for each peer whose current url has timed out. A url is skipped if
    /// it is assigned to a different peer, unless it has timed out for that peer too.
    fn try_other_urls(&mut self) {
        let mut due: Vec<(bool, Pid)> = (self.peers.iter())
            .filter(|(_, peer)| self.has_failed(peer))
            .map(|(pid, peer)| (peer.url.is_some(), *pid))
            .collect();
        // Peers without a url come first, so that none of them waits forever.
        due.sort_unstable();
        for (_, pid) in due {
            let Some(url) = self.next_url(&self.peers[&pid]).cloned() else { continue };
            for (other, peer) in &mut self.peers {
                if *other == pid {
                    peer.url = Some(url.clone());
                    peer.tried_for = Duration::ZERO;
                    if !peer.one_way_for.is_zero() {
                        peer.backoff = MAX_BACKOFF.min(peer.backoff + 1);
                    }
                    peer.one_way_for = Duration::ZERO;
                    // Move the chosen url to the end, so that the next switch tries the other
                    // candidate.
                    peer.candidates.sort_by_key(|candidate| *candidate == url);
                } else if peer.url.as_ref() == Some(&url) {
                    peer.url = None;
                    peer.link = Link::Down;
                }
            }
        }
    }

    fn next_url<'a>(&self, peer: &'a Peer) -> Option<&'a String> {
        let is_free = |url: &String| {
            self.peers
                .values()
                .all(|other| other.url.as_ref() != Some(url) || self.has_failed(other))
        };
        peer.candidates.iter().find(|url| peer.url.as_ref() != Some(url) && is_free(url))
    }

    fn has_failed(&self, peer: &Peer) -> bool {
        let (elapsed, timeout) = match peer.link {
            Link::Up => return false,
            Link::OneWay => (peer.one_way_for, ONE_WAY_TIMEOUT),
            Link::Down => (peer.tried_for, SILENT_TIMEOUT),
        };
        peer.url.as_ref().is_none_or(|url| !peer.candidates.contains(url))
            || elapsed >= self.settings.election_timeouts(timeout << peer.backoff)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{INSTANT, at, election_timeouts, keyed, keys, pids, reached, setup};

    const TWO: Pid = Pid::new(2);
    const THREE: Pid = Pid::new(3);

    fn book(file: Servers, log: Servers) -> AddressBook {
        let log = Membership { revoked: keys("r"), ..reached(log) };
        let mut book = AddressBook::new(&setup(1, file), log.into());
        assert!(book.poll_peers().is_some());
        book
    }

    /// Lets time pass. Returns the pids and urls of the peers, or nothing if they did not change.
    fn change_after(book: &mut AddressBook, time: Duration) -> String {
        book.tick(time);
        let Some(change) = book.poll_peers() else { return String::new() };
        change.peers.into_iter().map(|(pid, address)| pid.to_string() + &address.url).collect()
    }

    #[test]
    fn the_urls_of_file_and_log_are_tried_in_turn_and_longer_while_the_peer_is_heard() {
        for (link, timeouts) in [(Link::Down, [8, 8, 8, 8]), (Link::OneWay, [3, 6, 12, 12])] {
            let mut book = book(at("af"), at("al"));
            book.handle_link(TWO, link);
            for (next, timeout) in ["2l", "2f", "2l", "2f"].into_iter().zip(timeouts) {
                assert_eq!(change_after(&mut book, election_timeouts(timeout) - INSTANT), "");
                book.handle_link(TWO, link);
                assert_eq!(change_after(&mut book, INSTANT), next);
            }
        }
    }

    #[test]
    fn a_url_gets_its_full_timeout_after_its_peer_has_started() {
        let mut book = book(at("af"), at("al"));
        assert_eq!(change_after(&mut book, election_timeouts(SILENT_TIMEOUT) - INSTANT), "");
        book.handle_link(TWO, Link::OneWay);
        assert_eq!(change_after(&mut book, election_timeouts(ONE_WAY_TIMEOUT) - INSTANT), "");
        assert_eq!(change_after(&mut book, INSTANT), "2l");
    }

    #[test]
    fn a_working_url_stays_and_gets_its_full_timeout_after_a_disconnect() {
        let mut book = book(at("af"), at("al"));
        book.handle_link(TWO, Link::Up);
        assert_eq!(change_after(&mut book, election_timeouts(100)), "");
        book.handle_link(TWO, Link::Down);
        assert_eq!(change_after(&mut book, election_timeouts(SILENT_TIMEOUT) - INSTANT), "");
        assert_eq!(change_after(&mut book, INSTANT), "2l");
    }

    #[test]
    fn a_url_that_neither_file_nor_log_has_is_dropped_with_its_link() {
        let mut book = book(at("a"), at("ab"));
        book.handle_link(TWO, Link::Up);
        book.handle_membership(&reached(at("ac")).into());
        assert_eq!(change_after(&mut book, INSTANT), "");
        book.handle_link(TWO, Link::Down);
        assert_eq!(change_after(&mut book, INSTANT), "2c");
    }

    #[test]
    fn peers_take_turns_with_a_shared_url_and_never_get_the_own_one() {
        let mut book = book(at("ab"), at("xab"));
        let timeout = election_timeouts(SILENT_TIMEOUT);
        for next in ["3b", "2b", "3b"] {
            assert_eq!(change_after(&mut book, timeout), next);
        }
        book.handle_link(THREE, Link::Up);
        assert_eq!(change_after(&mut book, timeout), "");
        assert_eq!(book.keys(TWO), None);
    }

    #[test]
    fn a_former_server_gives_its_url_to_a_member_once_the_log_is_current() {
        let mut book = book(at("abcd"), at("ac"));
        book.handle_caught_up();
        assert_eq!(book.poll_peers().unwrap().dropped, [THREE]);
    }

    #[test]
    fn members_that_have_swapped_their_urls_keep_those_of_the_file() {
        let mut book = book(at("abc"), at("acb"));
        book.handle_caught_up();
        assert_eq!(change_after(&mut book, INSTANT), "");
        assert_eq!(change_after(&mut book, election_timeouts(SILENT_TIMEOUT)), "2c3b");
    }

    #[test]
    fn the_file_adds_keys_only_until_the_server_has_caught_up() {
        let mut book = book(keyed(&["a", "f"]), keyed(&["a", "lm"]));
        assert_eq!(book.keys(TWO).unwrap(), keys::<Vec<_>>("fl"));
        book.handle_caught_up();
        assert_eq!(book.poll_peers().unwrap().peers[&TWO].keys, keys("lm"));
    }

    #[test]
    fn the_file_adds_no_revoked_key_and_no_key_of_another_server() {
        for (key, is_accepted) in [("x", true), ("r", false), ("b", false), ("o", false)] {
            let book = book(keyed(&["o", "b", key]), keyed(&["a", "b"]));
            assert_eq!(book.keys(THREE).is_some(), is_accepted, "{key}");
        }
    }

    #[test]
    fn a_member_without_keys_in_the_log_keeps_those_of_the_file() {
        let mut book = book(keyed(&["a", "b", "c"]), keyed(&["", ""]));
        book.handle_caught_up();
        assert!(book.pids().eq([TWO]));
    }

    #[test]
    fn mismatches_are_the_servers_that_file_and_log_describe_differently() {
        assert_eq!(book(at("axc"), at("ab")).mismatches(), pids(&[2, 3]));
        assert_eq!(book(at("a"), at("ab")).mismatches(), [TWO]);
        assert_eq!(book(at("a"), at("")).mismatches(), []);
    }
}
