//! The peers of one thread, and when each of them needs a turn.

use std::collections::BTreeMap;
use std::ops::{Deref, Index, IndexMut};
use std::time::Duration;

use crate::id::Pid;

/// The time at which a peer is due if nothing happens before. No clock reaches it.
const NEVER: Duration = Duration::MAX;

/// One peer, as one of the two threads sees it.
pub(crate) trait Peer {
    /// The half of the link that the thread runs.
    type Link;

    fn pid(&self) -> Pid;

    /// Continues the old link of a peer that was removed and is now added again. A new link would not do, because the
    /// peer's process may still be running and remember the old sequence numbers.
    fn revive(&mut self, link: Self::Link, now: Duration);
}

/// All peers, in the order they were added.
///
/// In each turn, a thread serves only the peers that are due. A peer becomes due when the thread borrows it mutably, by
/// index, by pid or with `iter_mut`, or when the time that it asked for arrives. Idle peers therefore cost a turn
/// almost nothing.
pub(crate) struct Peers<P: Peer> {
    peers: Vec<P>,
    /// When each peer is due. The times are kept apart from the peers, because each turn scans all of them.
    due: Vec<Duration>,
    /// The index of each peer, sorted by pid.
    indices: Vec<(Pid, usize)>,
    /// The links of removed peers, kept in case they are added again.
    former: BTreeMap<Pid, P::Link>,
}

impl<P: Peer> Peers<P> {
    pub(crate) fn new(peers: Vec<P>) -> Self {
        let due = vec![Duration::ZERO; peers.len()];
        let mut peers = Self { peers, due, indices: Vec::new(), former: BTreeMap::new() };
        peers.index_peers();
        peers
    }

    fn index_peers(&mut self) {
        let position = |(at, peer): (usize, &P)| (peer.pid(), at);
        self.indices = self.peers.iter().enumerate().map(position).collect();
        self.indices.sort_unstable();
    }

    /// Returns the index of a peer. This runs for each envelope, and with only a few peers, a binary search is faster
    /// than a hash map.
    #[inline]
    pub(crate) fn position(&self, pid: Pid) -> Option<usize> {
        let found = self.indices.binary_search_by_key(&pid, |(pid, _)| *pid).ok()?;
        let (_, index) = self.indices[found];
        Some(index)
    }

    pub(crate) fn get_mut(&mut self, pid: Pid) -> Option<&mut P> {
        let at = self.position(pid)?;
        Some(&mut self[at])
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut P> {
        self.make_due();
        self.peers.iter_mut()
    }

    pub(crate) fn make_due(&mut self) {
        self.due.fill(Duration::ZERO);
    }

    /// Adds a peer, which continues its link if it was removed before.
    pub(crate) fn add(&mut self, mut peer: P, now: Duration) -> &mut P {
        if let Some(link) = self.former.remove(&peer.pid()) {
            peer.revive(link, now);
        }
        let at = self.peers.len();
        self.peers.push(peer);
        self.due.push(Duration::ZERO);
        self.index_peers();
        &mut self.peers[at]
    }

    /// Removes a peer. `retire` returns its link, which is kept.
    pub(crate) fn remove(&mut self, pid: Pid, retire: impl FnOnce(P) -> P::Link) {
        let Some(at) = self.position(pid) else { return };
        self.due.remove(at);
        let link = retire(self.peers.remove(at));
        self.former.insert(pid, link);
        self.index_peers();
    }

    pub(crate) fn was_removed(&self, pid: Pid) -> bool {
        self.former.contains_key(&pid)
    }

    pub(crate) fn due(&self, now: Duration) -> impl Iterator<Item = &P> {
        let is_due = move |(_, due): &(&P, &Duration)| **due <= now;
        self.peers.iter().zip(&self.due).filter(is_due).map(|(peer, _)| peer)
    }

    pub(crate) fn is_due(&self, at: usize, now: Duration) -> bool {
        self.due[at] <= now
    }

    /// Calls `serve` for each peer that is due.
    pub(crate) fn each_due(&mut self, now: Duration, mut serve: impl FnMut(&mut P)) {
        for (peer, due) in self.peers.iter_mut().zip(&self.due) {
            if *due <= now {
                serve(peer);
            }
        }
    }

    /// Calls `serve` for each peer that is due. `serve` returns when that peer is due again.
    pub(crate) fn serve(
        &mut self,
        now: Duration,
        mut serve: impl FnMut(&mut P) -> Option<Duration>,
    ) {
        for (peer, due) in self.peers.iter_mut().zip(&mut self.due) {
            if *due <= now {
                *due = serve(peer).unwrap_or(NEVER);
            }
        }
    }

    /// Returns when the next peer is due after `now`.
    pub(crate) fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        self.due.iter().copied().filter(|due| *due > now && *due < NEVER).min()
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = P> {
        std::mem::take(&mut self.peers).into_iter()
    }
}

impl<P: Peer> Deref for Peers<P> {
    type Target = [P];

    fn deref(&self) -> &[P] {
        &self.peers
    }
}

impl<P: Peer> Index<usize> for Peers<P> {
    type Output = P;

    fn index(&self, at: usize) -> &P {
        &self.peers[at]
    }
}

impl<P: Peer> IndexMut<usize> for Peers<P> {
    fn index_mut(&mut self, at: usize) -> &mut P {
        self.due[at] = Duration::ZERO;
        &mut self.peers[at]
    }
}
