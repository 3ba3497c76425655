//! One process of a server: the logic of its two threads, and the application that holds its
//! channels.

mod answers;
mod application;
mod asking;
mod checks;
mod feedback;
mod membership;
mod questions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, never};

use crate::event::Event;
use crate::id::{IncarnationNumber, Pid};
use crate::link::Limits;
use crate::link::frame::{ClusterId, Header};
use crate::server::assembly::{Parts, Transport};
use crate::server::outboxes::Outboxes;
use crate::sim::audit::ProcessId;
use crate::sim::network::SimNetwork;
use crate::sim::peer_state::PeerStates;
use crate::sim::plan::{HEARTBEAT, LINGER, Plan, up_to};
use crate::sim::process::application::Application;
use crate::sim::process::feedback::FeedbackTap;
pub(super) use crate::sim::process::membership::Change;
use crate::sim::process::membership::PendingChange;
use crate::sim::world::Context;
use crate::stats::Stats;
use crate::threads::change::Change as ThreadChange;
use crate::threads::input::{self, Input};
use crate::threads::output::{self, Output};
use crate::threads::shared::{Plan as ServerPlan, Shared};
use crate::transport::memory::network::{ConnectionId, Route};
use crate::transport::memory::{Arrivals, Departures, MemoryInlet, MemoryOutlet, Owner, Sent};
use crate::transport::{ConnectionEvent, Outlet};

/// "Never", in virtual time.
pub(super) const NEVER: Duration = Duration::from_secs(1 << 30);

/// The longest time until a waiting thread wakes, and the longest turn.
const WAKES_WITHIN: Duration = Duration::from_micros(200);

/// How much longer than the linger time a process may take to end. Its peers have to leave, and its
/// threads have to wake several times.
const END_SLACK: Duration = Duration::from_millis(1_500);

/// A running process.
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) id: ProcessId,
    pub(super) limits: Limits,
    /// Whether the server had an earlier process.
    pub(super) has_predecessor: bool,
    output: Thread<Output, output::Wait>,
    input: Thread<Input, input::Wait>,
    feedback: FeedbackTap,
    pub(super) app: Application,
    outboxes: Arc<Outboxes>,
    events: Receiver<Event>,
    pub(super) links: Vec<Connection>,
    arrivals: Arrivals,
    /// The senders of the frames that have arrived and are not read yet.
    unread: VecDeque<(Pid, ProcessId)>,
    pub(super) peer_states: PeerStates,
    pub(super) paused_until: Duration,
    pub(super) started: Duration,
    /// When the process must have ended, if this is limited.
    end_by: Option<Duration>,
    /// How long the process has been awake since its application stopped sending.
    lingered: Option<Duration>,
    ran_at: Duration,
    shared: Shared,
    changes: Sender<ThreadChange>,
    pending_change: Option<PendingChange>,
}

/// The logic of a thread, and when its next turn is due.
struct Thread<T, W> {
    /// `None` once it has ended.
    logic: Option<T>,
    /// What the thread waits for, if it waits.
    wait: Option<W>,
    due: Duration,
}

impl<T, W> Thread<T, W> {
    fn new(logic: T, now: Duration) -> Self {
        Self { logic: Some(logic), wait: None, due: now }
    }
}

/// The connection to one peer.
pub(super) struct Connection {
    pub(super) peer: Pid,
    departures: Departures,
    pub(super) connection: ConnectionId,
    events: Receiver<ConnectionEvent>,
    /// Whether the connection accepts everything and sends nothing.
    pub(super) stuck: bool,
    /// When a removed peer may be added again at the earliest.
    removed_until: Option<Duration>,
    /// Whether the peer was ever removed.
    was_removed: bool,
    /// When the peer was last added.
    added_at: Duration,
}

impl Connection {
    fn new(route: Route, notify: Sender<()>, network: &mut SimNetwork, now: Duration) -> Self {
        let (owner, events) = Owner::new(notify);
        Self {
            peer: route.1,
            departures: never(),
            connection: network.add(route, owner),
            events,
            stuck: false,
            removed_until: None,
            was_removed: false,
            added_at: now,
        }
    }

    /// Returns a new outlet for the server, which replaces the last one.
    fn open_outlet(&mut self) -> Box<dyn Outlet> {
        let (outlet, departures) = MemoryOutlet::simulated(self.events.clone());
        self.departures = departures;
        Box::new(outlet)
    }
}

impl Process {
    pub(super) fn start(
        pid: Pid,
        id: ProcessId,
        limits: Limits,
        plan: &Plan,
        network: &mut SimNetwork,
        now: Duration,
    ) -> Self {
        let peers: Vec<_> = plan.pids().filter(|peer| *peer != pid).collect();
        let (inlet, waker, arrivals) = MemoryInlet::new();
        let (notify, notified) = crossbeam_channel::bounded(1);
        let link = |peer: &Pid| Connection::new((pid, *peer), notify.clone(), network, now);
        let mut links: Vec<_> = peers.iter().map(link).collect();
        let outlets = links.iter_mut().map(Connection::open_outlet).collect();
        let (feedback, feedback_ends) = FeedbackTap::new(plan.feedback);
        let server_plan = ServerPlan {
            own: pid,
            peers: peers.clone(),
            cluster: ClusterId::new(None),
            incarnation: IncarnationNumber::from_wire(id).unwrap(),
            limits,
            outbox_capacity: plan.outbox,
            inbox_capacity: plan.inbox,
            idle_timeout: plan.idle_timeout,
            linger: LINGER,
        };
        let (inlet, waker) = (Box::new(inlet), Box::new(waker));
        let transport = Transport { outlets, inlet, waker, notified, feedback: feedback_ends };
        let parts = Parts::new(server_plan, transport, now);
        network.listen(pid, arrivals.clone(), now);
        Self {
            pid,
            id,
            limits,
            has_predecessor: false,
            output: Thread::new(parts.output, now),
            input: Thread::new(parts.input, now),
            feedback,
            app: Application::new(parts.mailbox, parts.stop, now),
            outboxes: Arc::new(parts.outboxes),
            events: parts.events,
            links,
            arrivals,
            unread: VecDeque::new(),
            peer_states: PeerStates::new(&peers, plan.idle_timeout, now),
            paused_until: Duration::ZERO,
            started: now,
            end_by: None,
            lingered: None,
            ran_at: now,
            shared: parts.shared,
            changes: parts.changes,
            pending_change: None,
        }
    }

    /// Returns when one of the threads wakes.
    pub(super) fn poll_timeout(&self) -> Duration {
        self.input.due.min(self.output.due).max(self.paused_until)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.output.logic.is_none()
    }

    /// Whether the application has dropped none of its channels.
    pub(super) fn is_open(&self) -> bool {
        self.app.outbox.is_some() && self.app.stop.is_some() && self.app.inbox.is_some()
    }

    pub(super) fn stats(&self) -> Stats {
        self.shared.counters.snapshot(self.ran_at)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Pid> + '_ {
        self.links.iter().map(|link| link.peer)
    }

    fn link(&self, peer: Pid) -> &Connection {
        self.links.iter().find(|link| link.peer == peer).expect("a peer")
    }

    pub(super) fn link_mut(&mut self, peer: Pid) -> &mut Connection {
        self.links.iter_mut().find(|link| link.peer == peer).expect("a peer")
    }

    /// The peers that are not removed.
    fn members(&self) -> impl Iterator<Item = Pid> + '_ {
        self.links.iter().filter(|link| link.removed_until.is_none()).map(|link| link.peer)
    }

    fn draw_peer(&self, world: &mut Context<'_>) -> Pid {
        self.links[world.rng.usize(..self.links.len())].peer
    }

    /// Records that a frame has reached the process.
    pub(super) fn note_arrival(&mut self, header: &Header) {
        if self.input.logic.is_some() {
            self.unread.push_back((header.from, header.incarnation.to_wire()));
        }
    }

    /// Runs the threads that are due, and decides when the others wake.
    pub(super) fn run(&mut self, world: &mut Context<'_>) {
        if self.input.due <= world.now {
            self.run_input(world);
        }
        if self.output.due <= world.now && self.output.logic.is_some() {
            self.run_output(world);
        }
        self.wake_threads(world);
        if let Some(end_by) = self.end_by {
            assert!(self.has_ended() || world.now <= end_by, "{} has not ended in time", self.id);
        }
    }

    /// Wakes a waiting thread soon after the event that it waits for.
    fn wake_threads(&mut self, world: &mut Context<'_>) {
        let soon = world.now + up_to(world.rng, WAKES_WITHIN);
        if let (Some(input), Some(wait)) = (&self.input.logic, self.input.wait) {
            let ready = if wait.room { input.has_room() } else { self.arrivals.is_ready() };
            if ready {
                self.input.due = self.input.due.min(soon);
            }
        }
        let has_feedback = self.feedback.is_ready(self.input.logic.is_none());
        if let (Some(output), Some(wait)) = (&self.output.logic, self.output.wait) {
            if has_feedback || output.is_ready(wait) {
                self.output.due = self.output.due.min(soon);
            }
        }
    }

    fn run_input(&mut self, world: &mut Context<'_>) {
        let now = world.now;
        let Some(input) = &mut self.input.logic else { return };
        self.input.wait = None;
        self.arrivals.take_wake_up();
        self.peer_states.wake(now);
        let (before, entered) = (self.arrivals.len(), self.app.entered());
        let was_open = input.is_inbox_open();
        let next = input.turn(now).unwrap();
        input.links().for_each(|link| self.peer_states.note_process(link));
        for (peer, process) in self.unread.drain(..before - self.arrivals.len()) {
            self.peer_states.note_frame(peer, process);
        }
        let ended = was_open && !input.is_inbox_open();
        match next {
            input::Next::Again => self.input.due = now + up_to(world.rng, WAKES_WITHIN),
            input::Next::Wait(wait) => {
                self.input.due = wait.timeout.map_or(NEVER, |timeout| now + timeout);
                self.input.wait = Some(wait);
            }
            input::Next::End => {
                self.input.logic = None;
                self.input.due = NEVER;
            }
        }
        self.note_input_change();
        self.read_events(world);
        self.check_answers(world);
        self.peer_states.check_silence(self.id);
        if ended && self.app.inbox.is_some() && self.app.stop.is_some() {
            assert!(!self.app.has_outbox(), "{}: the inbox ends before the outboxes", self.id);
            self.peer_states.check_end_of_inbox(self.id);
        }
        if self.app.entered() > entered || self.app.has_outbox() {
            self.peer_states.note_activity();
        }
    }

    fn run_output(&mut self, world: &mut Context<'_>) {
        let now = world.now;
        self.output.wait = None;
        let elapsed = now - std::mem::replace(&mut self.ran_at, now);
        let awake = if elapsed > HEARTBEAT * 2 { HEARTBEAT } else { elapsed };
        self.lingered = self.lingered.map(|lingered| lingered + awake);
        self.feedback.forward(self.id, world);
        let Some(output) = &mut self.output.logic else { return };
        match output.turn(now) {
            output::Next::Again => self.output.due = now + up_to(world.rng, WAKES_WITHIN),
            output::Next::Wait(wait) => {
                self.output.due = wait.until.max(now);
                self.output.wait = Some(wait);
                self.check_blocking(world);
            }
            output::Next::End => return self.end(world),
        }
        let acknowledged = self.output.logic.as_mut().map(Output::take_acknowledged);
        self.check_output(acknowledged.unwrap_or_default(), world);
    }

    /// Passes the frames that were sent to the network.
    fn transmit(&mut self, world: &mut Context<'_>) {
        for link in &mut self.links {
            for (count, sent) in link.departures.try_iter().enumerate() {
                assert!(count < 1_000, "{} to {}: sends endlessly", self.id, link.peer);
                match sent {
                    Sent::Connect => {
                        link.stuck = false;
                        world.network.connect(link.connection, world.now);
                    }
                    Sent::Frame(_) if link.stuck => {}
                    Sent::Frame(frame) => world.network.send(link.connection, &frame, world.now),
                }
            }
        }
    }

    /// Whether the input thread still delivers envelopes and answers.
    pub(super) fn is_inbox_open(&self) -> bool {
        self.input.logic.as_ref().is_some_and(Input::is_inbox_open)
    }

    /// Wakes both threads, since one of them may wait for a channel that was dropped.
    fn wake_both(&mut self) {
        self.input.due = self.input.due.min(self.started);
        self.output.due = self.output.due.min(self.started);
    }

    /// Pauses the process. Its deadline for ending moves by the pause.
    pub(super) fn pause(&mut self, until: Duration, now: Duration) {
        let pause = until.saturating_sub(now.max(self.paused_until));
        self.paused_until = self.paused_until.max(until);
        self.end_by = self.end_by.map(|end_by| end_by + pause + HEARTBEAT);
    }

    pub(super) fn describe(&self) -> String {
        let Self { pid, id, .. } = self;
        let output = (self.output.wait, self.output.due);
        let input = (self.input.wait, self.input.due);
        let open = (self.app.outbox.is_some(), self.app.inbox.is_some(), self.app.stop.is_some());
        let unsent = self.unsent();
        format!("{pid} ({id}) {open:?}, output {output:?}, input {input:?}, {unsent} unsent")
    }
}
