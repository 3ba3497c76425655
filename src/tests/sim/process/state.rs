//! The state of a process, which the other modules here change and check.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, never};

use super::application::Application;
use super::diagnoses::History;
use super::feedback::FeedbackTap;
use super::promises::PeerWaits;
use super::suspensions::Suspensions;
use crate::event::Event;
use crate::id::Pid;
use crate::link::LinkLimits;
use crate::link::frame::FrameHeader;
use crate::server::flusher::Flusher;
use crate::server::outboxes::OutboxOpener;
use crate::stats::Stats;
use crate::tests::fixtures::VirtualClock;
use crate::tests::sim::context::Context;
use crate::tests::sim::id::ProcessId;
use crate::tests::sim::mistakes::{Mistake, Url};
use crate::tests::sim::network::SimNetwork;
use crate::tests::sim::peer_state::PeerStates;
use crate::threads::config_change::ConfigChange;
use crate::threads::input::{self, InputThread};
use crate::threads::output::{self, OutputThread};
use crate::threads::shared::SharedServerState;
use crate::time::Time;
use crate::transport::memory::network::{ConnectionId, NetworkRoute};
use crate::transport::memory::{ArrivalSender, ConnectionOwner, Departures, MemoryFrameSender};
use crate::transport::{ConnectionEvent, FrameSender};

/// A running process.
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) id: ProcessId,
    pub(crate) limits: LinkLimits,
    /// How much memory the inbox may keep alive.
    pub(super) max_inbox_bytes: usize,
    pub(crate) clock: VirtualClock,
    pub(crate) mistake: Option<Mistake>,
    /// Whether the server had an earlier process.
    pub(crate) has_predecessor: bool,
    pub(super) output: Thread<OutputThread, output::OutputWait>,
    pub(super) input: Thread<InputThread, input::InputWait>,
    pub(super) feedback: FeedbackTap,
    /// The process of each peer that the output thread sends to.
    pub(super) receivers: BTreeMap<Pid, ProcessId>,
    /// Whether the output thread took feedback in the middle of its last turn.
    pub(super) had_late_feedback: bool,
    pub(crate) app: Application,
    pub(super) outboxes: Arc<OutboxOpener>,
    pub(super) flusher: Flusher,
    pub(super) events: Receiver<Event>,
    pub(crate) links: Vec<PeerRoute>,
    pub(super) arrivals: ArrivalSender,
    /// The headers of the frames that arrived but are not read yet.
    pub(super) unread: VecDeque<FrameHeader>,
    pub(crate) peer_states: PeerStates,
    pub(crate) suspended_until: Time,
    /// When the process started, in the time of the world. Its [own clock](Self::own_time) showed
    /// zero then.
    pub(crate) started: Time,
    /// When the output thread began its first ending.
    pub(super) ending_began_at: Time,
    /// The time by which the process must end, if there is a limit.
    pub(super) end_by: Option<Time>,
    pub(super) suspensions: Suspensions,
    /// What the simulation has observed of each peer. The checks derive from this how long the
    /// server may, and must, wait for that peer.
    pub(super) waits: BTreeMap<Pid, PeerWaits>,
    pub(super) ran_at: Time,
    pub(super) shared: SharedServerState,
    pub(super) changes: Sender<ConfigChange>,
    pub(super) pending_change: Option<PendingChange>,
}

/// The logic of a thread, and when its next turn is due.
pub(super) struct Thread<T, W> {
    /// `None` after the thread ends.
    pub(super) logic: Option<T>,
    /// The thread's current wait, if any.
    pub(super) wait: Option<W>,
    pub(super) due: Time,
}

impl<T, W> Thread<T, W> {
    pub(super) fn new(logic: T, now: Time) -> Self {
        Self { logic: Some(logic), wait: None, due: now }
    }
}

/// The simulation's side of the connection to one peer, and the history of that peer's removals.
pub(crate) struct PeerRoute {
    pub(crate) peer: Pid,
    pub(super) departures: Departures,
    pub(crate) connection: ConnectionId,
    pub(super) owner: ConnectionOwner,
    pub(super) events: Receiver<ConnectionEvent>,
    pub(super) url: Url,
    pub(super) history: History,
    /// Whether the connection accepts everything and sends nothing.
    pub(crate) stuck: bool,
    /// While the peer is removed, the earliest time at which it may be added again. Otherwise
    /// `None`.
    pub(super) removed_until: Option<Time>,
    /// Whether the peer was ever removed.
    pub(super) was_removed: bool,
    /// When the peer was last added.
    pub(super) added_at: Time,
}

impl PeerRoute {
    pub(super) fn new(
        route: NetworkRoute,
        notify: Sender<()>,
        network: &mut SimNetwork,
        now: Time,
    ) -> Self {
        let (owner, events) = ConnectionOwner::new(notify);
        Self {
            peer: route.to,
            departures: never(),
            connection: network.add(route, owner.clone()),
            owner,
            events,
            url: Url::Right,
            history: History::default(),
            stuck: false,
            removed_until: None,
            was_removed: false,
            added_at: now,
        }
    }

    /// Returns a new frame sender for the server, which replaces the last one.
    pub(super) fn open_frame_sender(&mut self) -> Box<dyn FrameSender> {
        let (frame_sender, departures) = MemoryFrameSender::simulated(self.events.clone());
        self.departures = departures;
        Box::new(frame_sender)
    }
}

/// A change of the configuration that the two threads have not both applied yet.
pub(super) struct PendingChange {
    pub(super) kind: Change,
    pub(super) peer: Pid,
    /// Whether the output thread applied the change.
    pub(super) output_done: bool,
    pub(super) done: Receiver<()>,
}

/// A change to the configuration of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Removes the peer, until this time at least.
    Remove(Time),
    /// Adds the peer again.
    Add,
    /// Connects to another address of the peer.
    Reroute(Url),
}

impl Process {
    /// Returns what the clock of this process shows at a time of the world.
    ///
    /// As in reality, the clock starts at zero in each process. The server sees only this clock,
    /// whereas the simulation keeps all its records in the time of the world.
    pub(crate) fn own_time(&self, world_time: Time) -> Time {
        Time::after_start(world_time - self.started)
    }

    /// The inverse of [`own_time`](Self::own_time), for the times that the server returns.
    pub(super) fn world_time(&self, own_time: Time) -> Time {
        self.started.saturating_add(own_time.since_start())
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.output.logic.is_none()
    }

    /// Whether the application still holds all its channels, and does not drain.
    pub(crate) fn is_open(&self) -> bool {
        let Application { outbox, stop, inbox, drain, .. } = &self.app;
        outbox.is_some() && stop.is_some() && inbox.is_some() && drain.is_none()
    }

    /// Whether the input thread still delivers envelopes and answers.
    pub(crate) fn is_inbox_open(&self) -> bool {
        self.input.logic.as_ref().is_some_and(InputThread::is_inbox_open)
    }

    pub(crate) fn stats(&self) -> Stats {
        self.shared.counters.snapshot(self.own_time(self.ran_at))
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = Pid> + '_ {
        self.links.iter().map(|link| link.peer)
    }

    pub(super) fn link(&self, peer: Pid) -> &PeerRoute {
        self.links.iter().find(|link| link.peer == peer).expect("a peer")
    }

    pub(crate) fn link_mut(&mut self, peer: Pid) -> &mut PeerRoute {
        self.links.iter_mut().find(|link| link.peer == peer).expect("a peer")
    }

    /// The peers that are not removed.
    pub(super) fn members(&self) -> impl Iterator<Item = Pid> + '_ {
        self.links.iter().filter(|link| link.removed_until.is_none()).map(|link| link.peer)
    }

    pub(crate) fn lists(&self, peer: Pid) -> bool {
        self.members().any(|member| member == peer)
    }

    /// Whether the output thread believes that the peer has removed this server.
    pub(crate) fn is_removed_by(&self, peer: Pid) -> bool {
        let mut links = self.output.logic.iter().flat_map(OutputThread::links);
        links.any(|link| link.ends().peer == peer && link.is_removed_by_peer())
    }

    /// Whether the input thread has reported something that the output thread has yet to handle.
    pub(crate) fn has_feedback(&self) -> bool {
        self.feedback.is_ready(self.input.logic.is_none())
    }

    /// The routes on which this process sends two frames for each heartbeat.
    pub(crate) fn routes_with_double_heartbeats(&self) -> impl Iterator<Item = NetworkRoute> {
        let links = self.output.logic.iter().flat_map(OutputThread::links);
        let links = links.filter(|link| link.has_double_heartbeats());
        links.map(|link| NetworkRoute { from: self.pid, to: link.ends().peer })
    }

    pub(super) fn draw_peer(&self, world: &mut Context<'_>) -> Pid {
        self.links[world.rng.usize(..self.links.len())].peer
    }

    /// Wakes both threads, so that they notice what the application has just done, such as dropping
    /// an outbox or starting a call.
    pub(super) fn wake_both(&mut self) {
        // Do not wake an input thread that has ended. It would stay due for ever, and virtual time
        // could not advance.
        if self.input.logic.is_some() {
            self.input.due = self.input.due.min(self.started);
        }
        self.output.due = self.output.due.min(self.started);
    }
}
