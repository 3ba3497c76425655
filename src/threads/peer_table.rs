//! The list of peers that each thread keeps, with the time at which the thread next has work to do
//! for each peer.

use std::collections::BTreeMap;
use std::ops::{Deref, Index, IndexMut};

use crate::id::Pid;
use crate::time::Time;

/// The state that the input thread or the output thread keeps for one peer.
pub(crate) trait PeerTableEntry {
    /// The thread's half of the link protocol: `IncomingLink` or `OutgoingLink`.
    type Link;

    fn pid(&self) -> Pid;

    /// Restores `link`, the protocol state of a peer that was removed from the configuration and is
    /// now added again. A fresh state would restart the sequence numbers, but the peer may still be
    /// running and expect them to continue.
    fn revive(&mut self, link: Self::Link, now: Time);
}

/// All peers, in the order they were added.
///
/// In each loop iteration, a thread visits only the peers that are *due*, which means that there
/// might be work to do for them. Idle peers therefore cost almost nothing.
///
/// A peer becomes due when its next timeout is reached. It also becomes due whenever the thread
/// borrows it mutably through indexing, `get_mut` or `iter_mut`, because the change might have
/// created work.
pub(crate) struct PeerTable<P: PeerTableEntry> {
    peers: Vec<P>,
    /// For each peer, the time at which the thread next has work to do for it. Every loop iteration
    /// scans all these times, so they are stored in a compact vector of their own rather than
    /// inside the peers.
    due: Vec<Time>,
    /// The index of each peer, sorted by pid.
    indices: Vec<(Pid, usize)>,
    /// The links of removed peers, kept in case they are added again. They are boxed, because the
    /// nodes of a map are often half empty.
    former: BTreeMap<Pid, Box<P::Link>>,
}

impl<P: PeerTableEntry> PeerTable<P> {
    pub(crate) fn new(peers: Vec<P>) -> Self {
        let due = vec![Time::START; peers.len()];
        let mut peers = Self { peers, due, indices: Vec::new(), former: BTreeMap::new() };
        peers.index_peers();
        peers
    }

    fn index_peers(&mut self) {
        let position = |(at, peer): (usize, &P)| (peer.pid(), at);
        self.indices = self.peers.iter().enumerate().map(position).collect();
        self.indices.sort_unstable();
    }

    /// Returns the index of a peer. This runs for each envelope, and with only a few peers, a
    /// binary search is faster than a hash map.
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
        self.due.fill(Time::START);
    }

    /// Adds a peer. If the same peer was removed earlier, its old link is resumed.
    pub(crate) fn add(&mut self, mut peer: P, now: Time) -> &mut P {
        if let Some(link) = self.former.remove(&peer.pid()) {
            peer.revive(*link, now);
        }
        let at = self.peers.len();
        self.peers.push(peer);
        self.due.push(Time::START);
        self.index_peers();
        &mut self.peers[at]
    }

    /// Removes a peer, but keeps its protocol state, which `retire` returns. If the peer is added
    /// again, it may expect the sequence numbers to continue where they stopped.
    pub(crate) fn remove(&mut self, pid: Pid, retire: impl FnOnce(P) -> P::Link) {
        let Some(at) = self.position(pid) else { return };
        self.due.remove(at);
        let link = retire(self.peers.remove(at));
        self.former.insert(pid, Box::new(link));
        self.index_peers();
    }

    pub(crate) fn former_links(&self) -> impl Iterator<Item = &P::Link> {
        self.former.values().map(Box::as_ref)
    }

    /// Returns the peers, and the links of those that were removed.
    #[cfg(test)]
    pub(crate) fn all_mut(&mut self) -> (&mut [P], impl Iterator<Item = &mut P::Link>) {
        self.make_due();
        (&mut self.peers, self.former.values_mut().map(Box::as_mut))
    }

    pub(crate) fn was_removed(&self, pid: Pid) -> bool {
        self.former.contains_key(&pid)
    }

    pub(crate) fn due(&self, now: Time) -> impl Iterator<Item = &P> {
        let is_due = move |(_, due): &(&P, &Time)| **due <= now;
        self.peers.iter().zip(&self.due).filter(is_due).map(|(peer, _)| peer)
    }

    pub(crate) fn is_due(&self, at: usize, now: Time) -> bool {
        self.due[at] <= now
    }

    /// Calls the closure `serve` for each peer that might have pending work or an expired timer.
    pub(crate) fn each_due(&mut self, now: Time, mut serve: impl FnMut(&mut P)) {
        for (peer, due) in self.peers.iter_mut().zip(&self.due) {
            if *due <= now {
                serve(peer);
            }
        }
    }

    /// Calls the closure `serve` for each peer that might have pending work or an expired timer.
    /// The closure returns the time at which it must be called again for that peer, or `None` if
    /// the peer has no timer running.
    pub(crate) fn serve(&mut self, now: Time, mut serve: impl FnMut(&mut P) -> Option<Time>) {
        for (peer, due) in self.peers.iter_mut().zip(&mut self.due) {
            if *due <= now {
                *due = serve(peer).unwrap_or(Time::NEVER);
            }
        }
    }

    /// Returns the earliest time after `now` at which a timer of any peer expires.
    pub(crate) fn poll_timeout(&self, now: Time) -> Option<Time> {
        self.due.iter().copied().filter(|due| *due > now && *due < Time::NEVER).min()
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = P> {
        std::mem::take(&mut self.peers).into_iter()
    }
}

impl<P: PeerTableEntry> Deref for PeerTable<P> {
    type Target = [P];

    fn deref(&self) -> &[P] {
        &self.peers
    }
}

impl<P: PeerTableEntry> Index<usize> for PeerTable<P> {
    type Output = P;

    fn index(&self, at: usize) -> &P {
        &self.peers[at]
    }
}

impl<P: PeerTableEntry> IndexMut<usize> for PeerTable<P> {
    fn index_mut(&mut self, at: usize) -> &mut P {
        self.due[at] = Time::START;
        &mut self.peers[at]
    }
}
