//! Removes peers from the list of a process, adds them again, and changes their addresses.

use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

use super::Process;
use crate::id::Pid;
use crate::sim::process::Way;
use crate::sim::world::Surroundings;
use crate::threads::change::Change as ThreadChange;
use crate::threads::output;

/// A change that the threads are carrying out.
pub(super) struct Amendment {
    what: Change,
    peer: Pid,
    /// Whether the output thread has applied the change.
    half_done: bool,
    done: Receiver<()>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Change {
    /// Removes the peer, until this time at least.
    Unlist(Duration),
    /// Adds the peer again.
    Relist,
    /// Connects to another address of the peer.
    Reroute,
}

impl Process {
    /// Removes a peer or changes its address, unless another change is in progress.
    pub(in crate::sim) fn change(&mut self, peer: Pid, what: Change, now: Duration) {
        let listed = self.ways.iter().any(|way| way.peer == peer && way.unlisted.is_none());
        if listed && self.amendment.is_none() && self.input.logic.is_some() {
            self.amend(peer, what, now);
        }
    }

    /// Adds a removed peer again when it is due. Before that, the server must have taken everything
    /// from the outboxes.
    pub(in crate::sim) fn relist(&mut self, calm: bool, now: Duration) {
        let due = |way: &&Way| way.unlisted.is_some_and(|until| calm || now >= until);
        let Some(peer) = self.ways.iter().find(due).map(|way| way.peer) else { return };
        let drained = self.output.logic.as_ref().is_some_and(output::Output::is_drained);
        let runs = self.input.logic.is_some();
        if self.amendment.is_none() && runs && drained {
            self.amend(peer, Change::Relist, now);
        }
    }

    fn amend(&mut self, peer: Pid, what: Change, now: Duration) {
        // The counters must include the peer before it is heard, and as long as it can be heard.
        self.list_counters(Some(peer));
        let (done, is_done) = bounded(1);
        let (removed, senders, receivers, rerouted) = (vec![], vec![], vec![], vec![]);
        let mut change = ThreadChange { removed, senders, receivers, rerouted, keys: None, done };
        let way = self.ways.iter_mut().find(|way| way.peer == peer).expect("a peer");
        match what {
            Change::Unlist(_) => change.removed.push(peer),
            Change::Relist => {
                // The threads still have the link of this peer, and use it instead of a new one.
                change.receivers.push(self.workshop.receiver(peer, now));
                change.senders.push(self.workshop.sender(peer, way.reopen(), now));
            }
            Change::Reroute => change.rerouted.push((peer, way.reopen())),
        }
        self.changes.send(change).unwrap();
        self.amendment = Some(Amendment { what, peer, half_done: false, done: is_done });
        self.notice_end();
    }

    /// Lists the counters of all current peers, and of `also`.
    fn list_counters(&self, also: Option<Pid>) {
        let counts = |way: &&Way| way.unlisted.is_none() || Some(way.peer) == also;
        let peers: Vec<_> = self.ways.iter().filter(counts).map(|way| way.peer).collect();
        self.counters.list(&peers);
    }

    /// Whether a peer is about to be listed again. Until then, the recipients of a broadcast are
    /// unknown.
    pub(super) fn is_relisting(&self) -> bool {
        let relists = |it: &Amendment| it.what == Change::Relist && !it.half_done;
        self.amendment.as_ref().is_some_and(relists)
    }

    /// Records that the output thread has applied the change. Call this after each of its turns.
    pub(super) fn note_half(&mut self, world: &mut Surroundings<'_>) {
        let Some(amendment) = &mut self.amendment else { return };
        if std::mem::replace(&mut amendment.half_done, true) {
            return;
        }
        let (what, peer) = (amendment.what, amendment.peer);
        let way = self.ways.iter_mut().find(|way| way.peer == peer).expect("a peer");
        match what {
            Change::Unlist(until) => {
                (way.unlisted, way.was_unlisted) = (Some(until), true);
                self.feedback.speakers.remove(&peer);
                self.standings.forget_stall(peer);
                world.audit.unlist(self.id, peer);
                self.list_counters(None);
            }
            Change::Relist => {
                (way.unlisted, way.listed) = (None, world.now);
                world.audit.relist(self.id, peer);
            }
            Change::Reroute => {}
        }
    }

    /// Records that the input thread has applied the change too. Call this after each of its turns.
    pub(super) fn note_whole(&mut self) {
        let done = |amendment: &Amendment| amendment.done.try_recv().is_ok();
        let Some(Amendment { what, peer, .. }) = self.amendment.take_if(|it| done(it)) else {
            return;
        };
        if what != Change::Reroute {
            self.standings.forget(peer);
        }
    }
}
