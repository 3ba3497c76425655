//! Removes peers from the configuration of a process, adds them again, and changes their addresses.

use crossbeam_channel::bounded;

use super::state::{Change, PeerRoute, PendingChange, Process};
use crate::id::Pid;
use crate::tests::sim::context::Context;
use crate::threads::config_change::ConfigChange;
use crate::threads::{input, output};
use crate::time::Time;

impl Process {
    /// Removes a peer or changes its address, unless another change is in progress.
    pub(crate) fn change(&mut self, peer: Pid, kind: Change, now: Time) {
        if self.link(peer).removed_until.is_none()
            && self.pending_change.is_none()
            && self.input.logic.is_some()
        {
            self.begin_change(peer, kind, now);
        }
    }

    /// Adds a removed peer again once its time has come, and the server has emptied all outboxes.
    pub(crate) fn add_removed_peer(&mut self, healed: bool, now: Time) {
        let due =
            |link: &&PeerRoute| link.removed_until.is_some_and(|until| healed || now >= until);
        let Some(peer) = self.links.iter().find(due).map(|link| link.peer) else { return };
        let drained =
            self.output.logic.as_ref().is_some_and(output::OutputThread::are_outboxes_empty);
        let runs = self.input.logic.is_some();
        if self.pending_change.is_none() && runs && drained {
            self.begin_change(peer, Change::Add, now);
        }
    }

    fn begin_change(&mut self, peer: Pid, kind: Change, now: Time) {
        // Register the peer's counters first. They must exist before the first frame of the peer
        // arrives, and for as long as its frames are accepted.
        self.list_counters(Some(peer));
        let (done, is_done) = bounded(1);
        let mut change = ConfigChange {
            removed: Vec::new(),
            senders: Vec::new(),
            receivers: Vec::new(),
            rerouted: Vec::new(),
            keys: None,
            done,
        };
        match kind {
            Change::Remove(_) => change.removed.push(peer),
            Change::Add => {
                let own_time = self.own_time(now);
                // The threads have kept the link from before the removal, and will reuse it instead
                // of the new one that is created here.
                change.receivers.push(input::PeerReceiver::new(&self.shared, peer, own_time));
                let frame_sender = self.link_mut(peer).open_frame_sender();
                change.senders.push(output::PeerSender::new(
                    &self.shared,
                    peer,
                    frame_sender,
                    own_time,
                ));
            }
            Change::Reroute(_) => {
                change.rerouted.push((peer, self.link_mut(peer).open_frame_sender()));
            }
        }
        self.changes.send(change).unwrap();
        self.pending_change = Some(PendingChange { kind, peer, output_done: false, done: is_done });
        self.wake_both();
    }

    /// Makes the server keep counters for all current peers, and for `also`.
    fn list_counters(&self, also: Option<Pid>) {
        let counts = |link: &&PeerRoute| link.removed_until.is_none() || Some(link.peer) == also;
        let peers: Vec<_> = self.links.iter().filter(counts).map(|link| link.peer).collect();
        self.shared.counters.set_peers(&peers);
    }

    /// Whether a peer is about to be added again. Until then, the recipients of a broadcast are
    /// unknown.
    pub(super) fn is_adding_peer(&self) -> bool {
        let adds = |it: &PendingChange| it.kind == Change::Add && !it.output_done;
        self.pending_change.as_ref().is_some_and(adds)
    }

    /// Switches to the new url of a pending `Reroute`. Call this after a turn of the output thread,
    /// which applies the change, and before the frames of that turn are passed to the network.
    pub(super) fn switch_url(&mut self) {
        let Some(change) = self.pending_change.as_ref().filter(|it| !it.output_done) else {
            return;
        };
        if let Change::Reroute(url) = change.kind {
            let link = self.link_mut(change.peer);
            link.url = url;
            link.history.handle_new_url();
        }
    }

    /// Records that the output thread applied the change. Call this after each of its turns.
    pub(super) fn record_output_change(&mut self, world: &mut Context<'_>) {
        let Some(pending_change) = &mut self.pending_change else { return };
        if pending_change.output_done {
            return;
        }
        pending_change.output_done = true;
        let kind = pending_change.kind;
        let peer = pending_change.peer;
        let link = self.link_mut(peer);
        match kind {
            Change::Remove(until) => {
                link.removed_until = Some(until);
                link.was_removed = true;
                self.peer_states.forget_stall(peer);
                world.audit.link(self.id, peer).remove_peer();
                self.list_counters(None);
            }
            Change::Add => {
                link.removed_until = None;
                link.added_at = world.now;
                world.audit.link(self.id, peer).add_peer();
            }
            Change::Reroute(_) => {}
        }
    }

    /// Records that the output thread ends without applying the last change of the configuration.
    pub(super) fn abandon_change(&mut self, world: &mut Context<'_>) {
        let Some(change) = self.pending_change.take() else { return };
        // The statistics of an added peer restart when the change is requested, not when it is
        // applied.
        if change.kind == Change::Add && !change.output_done {
            world.audit.link(self.id, change.peer).add_peer();
        }
    }

    /// Completes the pending change if the input thread, which comes second, has applied it. Call
    /// this after each turn of that thread.
    pub(super) fn record_input_change(&mut self) {
        let Some(change) = &self.pending_change else { return };
        if change.done.try_recv().is_err() {
            return;
        }
        if !matches!(change.kind, Change::Reroute(_)) {
            self.peer_states.forget(change.peer);
        }
        self.pending_change = None;
    }
}
