//! Decides when to connect to a peer, and when to replace the connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::key::Keyring;
use crate::link::Limits;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::transport::{ConnectionEvent, Outlet, Timeouts};

/// The shortest time between two attempts to connect. Each failure doubles it.
const MIN_BACKOFF: Duration = Duration::from_millis(10);

/// The longest time between two attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// How often the timeout of a silent connection doubles at most. A connection that is broken for
/// good must not stay long.
const MAX_DOUBLINGS: u32 = 2;

/// Keeps a connection to one peer.
///
/// ```text
///              due, or the peer is heard again            made
///   Waiting ────────────────────────────────────► Trying ──────► Connected
///      ▲                                             │ failed        │ lost, or silent
///      └─────────────────────────────────────────────┴───────────────┘
/// ```
pub(crate) struct Connector {
    outlet: Box<dyn Outlet>,
    state: State,
    /// How long the peer may confirm nothing before its connection is replaced.
    silence_timeout: Duration,
    /// How long it took to make the connection. The peer may need as long for its own one, and can
    /// confirm nothing before.
    setup_time: Duration,
    reconnect_grace: Duration,
    /// How many attempts and connections in a row did not reach the peer.
    failures: u32,
    /// How many connections in a row the peer never confirmed. Each doubles the timeout: the link may just be slow, and
    /// then a new connection only sends the same frames again.
    silent: u32,
    /// The time limits of the next attempt. Each unanswered attempt doubles them, until the peer
    /// confirms a connection.
    timeouts: Timeouts,
    /// Whether the other side closed the last connection. Only then do refusals indicate a crash.
    was_closed: bool,
    /// When the peer began to refuse connections, if it had closed one before.
    refuses_since: Option<Duration>,
    /// The state of a random number generator.
    random: u64,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Waiting {
        /// When the last attempt began.
        tried: Duration,
        until: Duration,
    },
    Trying {
        since: Duration,
    },
    Connected {
        since: Duration,
    },
}

impl Connector {
    /// Connects as soon as it is [polled](Self::poll). The seed spreads the attempts of servers that
    /// fail at the same time.
    pub(crate) fn new(outlet: Box<dyn Outlet>, limits: &Limits, seed: u64, now: Duration) -> Self {
        let silence_timeout = (limits.heartbeat * 3).max(limits.peer_timeout * 3 / 5);
        Self {
            silence_timeout: silence_timeout.max(outlet.repair_time()),
            outlet,
            state: State::Waiting { tried: now, until: now },
            setup_time: Duration::ZERO,
            reconnect_grace: limits.reconnect_grace,
            failures: 0,
            silent: 0,
            timeouts: Timeouts::SHORTEST,
            was_closed: false,
            refuses_since: None,
            random: seed,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        matches!(self.state, State::Connected { .. })
    }

    /// Connects if that is due, and returns the next change of the connection. `confirmed_at` is
    /// the last sign that a connection works: the peer heard this server, or began to be heard.
    pub(crate) fn poll(
        &mut self,
        confirmed_at: Duration,
        now: Duration,
    ) -> Option<ConnectionEvent> {
        match self.state {
            State::Waiting { until, .. } if now >= until => self.connect(self.timeouts, now),
            // A peer that just connected to this server can be reached, too. The last attempt may still wait for DNS.
            // The peer may also have moved, so its old address gets little time.
            State::Waiting { tried: since, .. } | State::Trying { since }
                if confirmed_at > since =>
            {
                self.connect(Timeouts::SHORTEST, now);
            }
            State::Waiting { .. } => return None,
            State::Trying { .. } => {}
            State::Connected { since } => {
                if confirmed_at > since {
                    self.failures = 0;
                    self.silent = 0;
                    self.timeouts = Timeouts::SHORTEST;
                }
                if now >= self.silent_at(since, confirmed_at) {
                    if confirmed_at <= since {
                        self.silent += 1;
                        self.outlet.skip_address();
                    }
                    return Some(self.fail(ConnectionFailure::Silent, since, now));
                }
            }
        }
        let event = self.outlet.poll(now)?;
        match (event, self.state) {
            (ConnectionEvent::Made, state) => {
                if let State::Trying { since } = state {
                    let longest = self.silence_timeout * (1 << MAX_DOUBLINGS);
                    self.setup_time = now.saturating_sub(since).min(longest);
                }
                self.was_closed = false;
                self.refuses_since = None;
                self.state = State::Connected { since: now };
            }
            (ConnectionEvent::Failed(cause), State::Trying { since }) => {
                return Some(self.fail(cause, since, now));
            }
            (ConnectionEvent::Lost, State::Connected { since }) => {
                self.was_closed = true;
                // Other programs accept connections and close them, too.
                if confirmed_at <= since {
                    self.outlet.skip_address();
                    return Some(self.fail(ConnectionFailure::Handshake, since, now));
                }
                self.state = State::Waiting { tried: now, until: now };
            }
            // This is a late event of the last connection. There may be another one.
            _ => return self.poll(confirmed_at, now),
        }
        Some(event)
    }

    fn connect(&mut self, timeouts: Timeouts, now: Duration) {
        if self.was_closed {
            self.refuses_since.get_or_insert(now);
        }
        self.outlet.connect(timeouts);
        self.state = State::Trying { since: now };
    }

    /// Plans the next attempt. The last one began at `since`.
    fn fail(
        &mut self,
        cause: ConnectionFailure,
        since: Duration,
        now: Duration,
    ) -> ConnectionEvent {
        if cause == ConnectionFailure::Unanswered {
            self.timeouts = self.timeouts.doubled();
        }
        // Other failures say nothing about the peer, so the time starts again.
        if self.refuses_since.is_some() && !cause.is_refusal() {
            self.refuses_since = Some(now);
        }
        let mut until = since + self.next_backoff();
        if let Some(refuses_since) = self.refuses_since {
            let grace_over = refuses_since + self.reconnect_grace;
            if grace_over > now {
                until = until.min(grace_over);
            }
        }
        self.state = State::Waiting { tried: since, until };
        ConnectionEvent::Failed(cause)
    }

    /// Returns the time from the start of a failed attempt to the next one.
    fn next_backoff(&mut self) -> Duration {
        let doubled = MIN_BACKOFF.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        // The generator of Knuth's MMIX. Its first bits are the best ones.
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        doubled.min(MAX_BACKOFF) * (8 + (self.random >> 61) as u32) / 16
    }

    /// Returns when to replace a connection if `confirmed_at` remains the last sign that it works.
    fn silent_at(&self, since: Duration, confirmed_at: Duration) -> Duration {
        confirmed_at.max(since + self.setup_time)
            + self.silence_timeout * (1 << self.silent.min(MAX_DOUBLINGS))
    }

    /// Returns how long the peer has refused connections since it closed the last one.
    pub(crate) fn refuses_for(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.refuses_since?))
    }

    /// Returns when to [poll](Self::poll) again if nothing happens before.
    pub(crate) fn poll_timeout(&self, confirmed_at: Duration) -> Option<Duration> {
        let due = match self.state {
            State::Waiting { until, .. } => Some(until),
            State::Trying { .. } => None,
            State::Connected { since } => Some(self.silent_at(since, confirmed_at)),
        };
        [due, self.outlet.poll_timeout()].into_iter().flatten().min()
    }

    /// Sends a frame, which may get lost. Fails if there is no connection.
    pub(crate) fn send(&mut self, frame: Frame) -> io::Result<()> {
        self.outlet.send(frame)
    }

    /// Connects to another address.
    pub(crate) fn reroute(&mut self, outlet: Box<dyn Outlet>, now: Duration) {
        let previous = std::mem::replace(&mut self.outlet, outlet);
        previous.close(Duration::ZERO);
        self.reset(now);
    }

    pub(crate) fn handle_keys(&mut self, keys: &Arc<Keyring>, now: Duration) {
        if self.outlet.handle_keys(keys) {
            self.reset(now);
        }
    }

    fn reset(&mut self, now: Duration) {
        self.failures = 0;
        self.silent = 0;
        self.timeouts = Timeouts::SHORTEST;
        self.was_closed = false;
        self.refuses_since = None;
        self.state = State::Waiting { tried: now, until: now };
    }

    /// Notes that this process did not run for `pause`, which does not count.
    pub(crate) fn handle_pause(&mut self, pause: Duration, now: Duration) {
        let (State::Waiting { tried: since, .. }
        | State::Trying { since }
        | State::Connected { since }) = &mut self.state;
        *since += pause;
        // The peer may have accepted connections during the pause, so the time starts again.
        if self.refuses_since.is_some() {
            self.refuses_since = Some(now);
        }
    }

    /// Closes the connection, as [`Outlet::close`] does.
    pub(crate) fn close(self, linger: Duration) {
        self.outlet.close(linger);
    }
}

#[cfg(test)]
impl Connector {
    /// Skips the first attempt to connect.
    pub(crate) fn assume_connected(&mut self, since: Duration) {
        self.state = State::Connected { since };
    }
}

#[cfg(test)]
mod tests;
