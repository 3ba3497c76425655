//! What the simulation inspects, and the state from which the model continues.

use std::time::Duration;

use crossbeam_channel::never;

use super::{Outbox, Output, Setup, Wait};
use crate::id::Pid;
use crate::link::Outgoing;
use crate::link::wire::Envelopes;
use crate::message::Envelope;
use crate::threads::lifecycle::{Lifecycle, Stage, Step};
use crate::threads::peers::Peer;

/// An output thread with one peer, without its channels and without times.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Snapshot {
    pub(crate) link: Outgoing,
    pub(crate) stage: Stage,
}

impl Output {
    /// Returns whether a wait would end at once. Ignores closed channels.
    pub(crate) fn is_ready(&self, wait: Wait) -> bool {
        let filled = |outbox: &Outbox| outbox.source().is_some_and(|source| !source.is_empty());
        let Setup { feedback, new_outboxes, changes, .. } = &self.setup;
        let told = !feedback.is_empty() || !new_outboxes.is_empty() || !changes.is_empty();
        let told = told || !self.setup.notified.is_empty();
        told || wait.outbox && self.outboxes.iter().any(filled)
    }

    /// Returns the envelopes that each peer has acknowledged since the last call, in order.
    pub(crate) fn take_acknowledged(&mut self) -> Vec<(Pid, Envelope)> {
        let mut acknowledged = Vec::new();
        for peer in self.setup.peers.iter_mut() {
            let ends = peer.link.ends();
            for payload in peer.link.take_acknowledged() {
                let envelopes =
                    Envelopes::returned(payload, ends.own, ends.incarnation, ends.peer, None);
                acknowledged.extend(envelopes.map(|envelope| (ends.peer, envelope)));
            }
        }
        acknowledged
    }

    /// Returns whether the thread has taken every envelope from the outboxes.
    pub(crate) fn is_drained(&self) -> bool {
        let empty = |outbox: &Outbox| !outbox.has_deferred() && outbox.fill().0 == 0;
        self.outboxes.iter().all(empty) && self.setup.new_outboxes.is_empty()
    }

    /// Returns the peers that block an outbox.
    pub(crate) fn blocking_peers(&self, now: Duration) -> Vec<Pid> {
        let holders = (0..self.setup.peers.len()).filter(|peer| self.blocks_outbox(*peer, now));
        holders.map(|peer| self.setup.peers[peer].pid()).collect()
    }

    /// Returns the state, as if everything had happened at `now`.
    pub(crate) fn snapshot(&self, now: Duration) -> Snapshot {
        let waits = self.outboxes.iter().any(Outbox::has_deferred);
        assert!(!waits, "a snapshot cannot contain envelopes that wait for room");
        let mut link = self.link().clone();
        link.reset_times(now);
        Snapshot { link, stage: self.stage() }
    }

    /// Restores a state. The input thread has not received the stages in `control` yet.
    pub(crate) fn resume(&mut self, snapshot: &Snapshot, control: &[Stage], now: Duration) {
        let peer = &mut self.setup.peers[0];
        peer.link = snapshot.link.clone();
        peer.connector.assume_connected(now);
        self.lifecycle = lifecycle(snapshot.stage, self.setup.linger, now);
        if snapshot.stage != Stage::Open {
            self.close_outboxes();
        }
        if matches!(snapshot.stage, Stage::Stopping | Stage::Ending) {
            self.setup.stop = never();
        }
        for stage in control {
            self.setup.control.try_send(*stage).unwrap();
        }
    }

    /// Returns the sending half of the only link.
    pub(crate) fn link(&self) -> &Outgoing {
        &self.setup.peers[0].link
    }

    /// Returns whether the thread has stopped waiting for acknowledgements, although some are
    /// missing.
    pub(crate) fn has_given_up(&self) -> bool {
        matches!(self.stage(), Stage::Settled | Stage::Ending) && !self.link().is_settled()
    }

    pub(crate) fn stage(&self) -> Stage {
        self.lifecycle.stage()
    }
}

/// Returns the lifecycle of a server that has just reached this stage.
fn lifecycle(stage: Stage, linger: Duration, now: Duration) -> Lifecycle {
    let steps: &[Step] = match stage {
        Stage::Open => &[],
        Stage::Leaving => &[Step::OutboxEnded],
        Stage::Stopping => &[Step::Stop],
        Stage::Settled => &[Step::OutboxEnded, Step::Settled],
        Stage::Ending => &[Step::Stop, Step::Settled],
    };
    let mut lifecycle = Lifecycle::new(linger);
    for step in steps {
        lifecycle.take(*step, now);
    }
    assert_eq!(lifecycle.stage(), stage);
    lifecycle
}
