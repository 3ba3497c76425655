//! Checks that an ending waits for each peer for as long as `docs/ending.md` promises.
//!
//! Each promise has its own check, and no check depends on how the server chooses its wait. The
//! audit says which messages a peer lacks. The simulation measures the times itself, and leaves out
//! suspensions.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ending::LAST_FRAMES;
use super::state::Process;
use crate::id::IncarnationNumber;
use crate::link::{LingerStage, OutgoingLink, PeerAvailability};
use crate::tests::sim::audit::Awaited;
use crate::tests::sim::context::Context;
use crate::tests::sim::plan::{HEARTBEAT, LINGER, TIME_TO_EXIT};
use crate::threads::output::{AcknowledgedEnvelope, OutputThread};
use crate::threads::stop::ending::Ending;
use crate::time::Time;

/// The longest time that the input thread needs to pass a status to the output thread, unless the
/// process is suspended.
const STATUS_DELAY: Duration = Duration::from_millis(20);

/// What the simulation has observed of one peer, after each turn of the output thread.
#[derive(Default)]
pub(super) struct PeerWaits {
    /// Since when the peer has been unable to receive.
    pub(super) away_since: Option<Time>,
    /// Since when the peer has been able to receive.
    present_since: Option<Time>,
    /// Since when the peer has been silent or without an inbox.
    departed_since: Option<Time>,
    /// A lower bound on the time at which the peer's last acknowledgement of a message arrived.
    acknowledged_at: Time,
    /// How long the peer has blocked an outbox while it could not receive. Reset when the peer has
    /// been present for the linger time. Time spent in a *slow exit* does not count: that is the
    /// exit of a drained process, for which an outbox may wait without a limit.
    pub(super) lingered: Duration,
    /// The time of the last turn of the output thread, if the peer could not receive and blocked an
    /// outbox in that turn.
    lingered_at: Option<Time>,
    /// For each process of the peer, how long its slow exit has blocked an outbox. Reset together
    /// with `lingered`.
    exits: BTreeMap<IncarnationNumber, Duration>,
    /// The process that was in a slow exit (see `lingered`) at the last turn, if any.
    exiting: Option<IncarnationNumber>,
    /// The time of the last turn during or just after a slow exit (see `lingered`).
    pub(super) exited_at: Time,
}

/// Tracks since when a condition has been true without a break. `holds` says whether it is true
/// now. If it is not, `since` becomes `None`.
fn follow(since: &mut Option<Time>, holds: bool, now: Time) {
    *since = holds.then(|| since.unwrap_or(now));
}

impl Process {
    /// Observes the peers. Call this after each turn of the output thread.
    pub(super) fn record_waits(&mut self, now: Time) {
        let own_time = self.own_time(now);
        let Some(output) = &self.output.logic else { return };
        let blocked = output.blocked(own_time);
        for link in output.links() {
            let pid = link.ends().peer;
            let peer = link.peer();
            let added_at = self.link(pid).added_at;
            let waits = self.waits.entry(pid).or_default();
            if let Some(at) = waits.lingered_at.filter(|at| *at >= self.suspended_until) {
                match waits.exiting {
                    Some(process) => *waits.exits.entry(process).or_default() += now - at,
                    None => waits.lingered += now - at,
                }
            }
            let has_stayed =
                waits.present_since.is_some_and(|at| now + STATUS_DELAY >= at + LINGER);
            if has_stayed || now < added_at + STATUS_DELAY {
                waits.lingered = Duration::ZERO;
                waits.exits.clear();
            }
            // An outbox may wait without a limit while a drained process of the peer exits. The
            // exception is a crash loop, in which the exits of the peer's earlier processes have
            // already blocked an outbox for longer than `TIME_TO_EXIT` in total.
            let earlier = waits.exits.iter().filter(|(it, _)| Some(**it) != peer.process());
            let may_take_long = peer.has_begun_drain()
                && peer.linger_stage(own_time) == LingerStage::Exiting
                && earlier.map(|(_, time)| *time).sum::<Duration>() <= TIME_TO_EXIT;
            if may_take_long || waits.exiting.is_some() {
                waits.exited_at = now;
            }
            waits.exiting = peer.process().filter(|_| may_take_long);
            let availability = peer.availability(own_time);
            let receives =
                matches!(availability, PeerAvailability::Receiving | PeerAvailability::Awaited);
            let is_present = receives && !link.is_peer_unreached_since_start();
            let has_inbox = peer.is_heard() && !peer.is_inbox_closed() && !peer.is_shutting_down();
            let lingers = !receives && blocked.iter().any(|it| it.link.ends().peer == pid);
            follow(&mut waits.away_since, !is_present, now);
            follow(&mut waits.present_since, is_present, now);
            follow(&mut waits.departed_since, !has_inbox, now);
            waits.lingered_at = lingers.then_some(now);
        }
    }

    /// Records when each peer last acknowledged a message.
    ///
    /// Ignores a process that was replaced or has closed its inbox. If such a process has taken
    /// only the first part of a batch, the link adds that part to `acknowledged` now. But the
    /// process may have taken it long ago, so it shows no recent progress.
    pub(super) fn handle_acknowledged(&mut self, acknowledged: &[AcknowledgedEnvelope], now: Time) {
        let arrived_at = self.suspensions.last_awake(now.saturating_sub(STATUS_DELAY));
        for link in self.output.logic.iter().flat_map(OutputThread::links) {
            let peer = link.peer();
            let is_current = |it: &AcknowledgedEnvelope| it.by.is_some() && it.by == peer.process();
            if acknowledged.iter().any(is_current) && !peer.is_inbox_closed() {
                let waits = self.waits.entry(link.ends().peer).or_default();
                waits.acknowledged_at = arrived_at.saturating_sub(STATUS_DELAY);
            }
        }
    }

    /// Checks that a server that is exiting has broken no promise to wait for this peer.
    pub(super) fn check_promised_wait(
        &self,
        link: &OutgoingLink,
        ending: Ending,
        world: &mut Context<'_>,
    ) {
        let now = world.now;
        let pid = link.ends().peer;
        let peer = link.peer();
        let waits = &self.waits[&pid];
        let began_at = match self.app.ended {
            Some((_, at)) if ending.closes_inbox() => at,
            _ => self.ending_began_at,
        };
        let is_long_ago = |time| self.suspensions.awake(time, now) >= LINGER;
        let promise = |is_kept: bool, text: &str| {
            assert!(is_kept, "{} gives up on {pid} in {ending:?}, although {text}", self.id);
        };

        // The timeout of a drain bounds the whole stop.
        if self.is_past_deadline(now) && self.suspensions.awake(began_at, now) >= LAST_FRAMES {
            return;
        }
        let sent = world.audit.link(self.id, pid);
        if self.is_graceful() && sent.ordinary_pending() > 0 {
            let has_departed = waits.departed_since.is_some_and(is_long_ago);
            promise(has_departed, "a drained server waits for a peer that is heard and open");
            promise(is_long_ago(began_at), "a drained server gives any peer the linger time");
            return;
        }
        // A peer that has been away for the linger time is lost, so the server may give up on it.
        // Only a drained server may have to wait longer, and that was checked above.
        if waits.away_since.is_some_and(is_long_ago) {
            return;
        }

        let finishes = matches!(ending, Ending::Leave | Ending::Finish);
        let lacks_messages = link.streams().has_unacknowledged();
        let is_awaited = if lacks_messages {
            // Only `finish` waits for a stopped peer.
            finishes || !peer.is_inbox_closed()
        } else {
            // The peer has all its messages, so only the goodbye may be missing. `finish` must
            // deliver it, unless no frame of the peer has ever arrived. For such a peer, the tests
            // in `endings.rs` check that an ending at least tries to connect.
            let lifecycle = link.lifecycle();
            let is_told = lifecycle.is_settled() && !lifecycle.awaits_successor(peer);
            let may_exit = !finishes || is_told || peer.process().is_none();
            promise(may_exit, "`finish` tells every peer that is not lost");
            !lifecycle.is_settled() && peer.is_heard()
        };
        if !is_awaited {
            return;
        }
        let lacks_important = sent.has_pending_among(usize::MAX, Awaited::OrdinaryAndResponses);
        // Ask the link for the time of the last progress, because the simulation does not see
        // acknowledgements that cover only a part of a payload.
        let progressed_at = self.world_time(peer.progressed_at());
        let is_stuck_for = |time| {
            self.suspensions.awake(began_at.max(waits.acknowledged_at), now) >= time
                && now >= progressed_at + time
        };
        let would_lose = lacks_important && waits.away_since.is_none();
        if self.is_graceful() && !finishes && lacks_messages && !would_lose {
            return promise(is_stuck_for(HEARTBEAT), "a stop waits for any message that moves");
        }
        promise(is_long_ago(began_at), "every other ending waits for the linger time");
        if finishes || self.is_graceful() {
            promise(!lacks_important, "`finish` and a drain wait however slowly a peer reads");
        }
        if finishes || self.is_graceful() || ending == Ending::Drop {
            let is_stuck = is_stuck_for(LINGER);
            promise(is_stuck, "only `shutdown` and a panic give up on a peer that acknowledges");
        }
    }
}
