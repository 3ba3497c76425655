//! Decides when to connect to a peer, and when to replace the connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::key::Keyring;
use crate::link::Limits;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::transport::{ConnectionEvent, Outlet, Timeouts};

/// The initial backoff between two connection attempts, before jitter is applied. Each failure
/// doubles the backoff.
const MIN_BACKOFF: Duration = Duration::from_millis(10);

/// The upper limit of the backoff between two connection attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A connection is replaced after `Connector::silence_timeout` without any sign that it reaches the
/// peer. If its replacements stay silent too, that timeout doubles, at most this many times. The
/// limit ensures that a permanently broken connection is still replaced fairly soon.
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
    /// How long a connection may be silent before it is replaced. A connection is silent while
    /// there is no sign that this server's frames reach the peer.
    silence_timeout: Duration,
    /// How long it took to establish the current connection. A new connection gets this much extra
    /// time before `silence_timeout` starts to run, because the peer sends its acknowledgements
    /// over a connection of its own, which may take just as long to establish.
    setup_time: Duration,
    reconnect_grace: Duration,
    /// The number of consecutive attempts and connections that failed to reach the peer. It
    /// determines the backoff.
    failures: u32,
    /// The number of consecutive connections that timed out without any acknowledgement from the
    /// peer. Each of them doubles `silence_timeout` for the next connection. The network may just
    /// be slow, and then reconnecting only causes the same frames to be sent again.
    silent: u32,
    /// The time limits for the next attempt. They double after each attempt that times out, and are
    /// reset once a connection is confirmed to reach the peer.
    timeouts: Timeouts,
    /// Whether the other side closed the last connection. A closed connection followed by refused
    /// attempts indicates that the peer has crashed. Refused attempts alone do not.
    was_closed: bool,
    /// The time of the first refusal in an unbroken series of refused attempts.
    refuses_since: Option<Duration>,
    /// The state of the random number generator that adds jitter to the backoff.
    random: u64,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Waiting {
        /// When the last attempt to connect began. A later sign of life from the peer ends the wait
        /// early.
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
    /// Creates a connector that makes its first attempt as soon as it is [polled](Self::poll).
    /// `seed` determines the jitter of the backoff, which keeps servers that fail at the same time
    /// from retrying in lockstep.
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

    /// Starts a connection attempt if it is time for one, and returns the next change in the state
    /// of the connection.
    ///
    /// `confirmed_at` is the latest time at which there was evidence that the peer is reachable:
    /// either the peer received a frame from this server, or this server started to receive frames
    /// from the peer.
    pub(crate) fn poll(
        &mut self,
        confirmed_at: Duration,
        now: Duration,
    ) -> Option<ConnectionEvent> {
        match self.state {
            State::Waiting { until, .. } if now >= until => self.connect(self.timeouts, now),
            // The peer's last sign of life (`confirmed_at`) came after the last attempt began, so
            // the peer is probably reachable now. Start a new attempt at once, even if the last one
            // is still running, because that one may be stuck waiting for DNS. Use the shortest
            // timeouts, so that little time is lost on the peer's old address if it has moved.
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
                // If the peer gave no sign of life while the connection was open, an unrelated
                // program may have accepted it and then closed it. Count that as a failed attempt,
                // and try another address.
                if confirmed_at <= since {
                    self.outlet.skip_address();
                    return Some(self.fail(ConnectionFailure::Handshake, since, now));
                }
                self.state = State::Waiting { tried: now, until: now };
            }
            // An event that does not fit the state, such as `Lost` during an attempt to connect,
            // belongs to an earlier connection. Ignore it, and check for a further event.
            _ => return self.poll(confirmed_at, now),
        }
        Some(event)
    }

    /// Skips the backoff, so that the next `poll` starts a new connection attempt. Does nothing if
    /// there already is a connection.
    pub(crate) fn retry_at_once(&mut self, now: Duration) {
        if !self.is_connected() {
            self.reset(now);
        }
    }

    fn connect(&mut self, timeouts: Timeouts, now: Duration) {
        // Only an unbroken series of refused attempts indicates that the peer has crashed. In the
        // state `Trying`, the running attempt is abandoned without a refusal, so the series ends.
        if matches!(self.state, State::Trying { .. }) {
            self.refuses_since = None;
        }
        self.outlet.connect(timeouts);
        self.state = State::Trying { since: now };
    }

    /// Records a failure, schedules the next attempt, and returns the event to report. The backoff
    /// is measured from `since`, the time at which the failed attempt or connection began.
    fn fail(
        &mut self,
        cause: ConnectionFailure,
        since: Duration,
        now: Duration,
    ) -> ConnectionEvent {
        if cause == ConnectionFailure::Unanswered {
            self.timeouts = self.timeouts.doubled();
        }
        // Track since when the peer has refused every attempt, because only an unbroken series of
        // refusals indicates a crash. Any other failure, such as a timeout, does not show whether
        // the peer is running, and ends the series. The series starts at `now` rather than `since`,
        // because the attempt may have gone unanswered for seconds before it was refused.
        let is_attempt = matches!(self.state, State::Trying { .. });
        if is_attempt && cause.is_refusal() {
            self.refuses_since.get_or_insert(now);
        } else {
            self.refuses_since = None;
        }
        let mut until = since + self.next_backoff();
        if let Some(refuses_since) = self.refuses_since.filter(|_| self.was_closed) {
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
        // This is the linear congruential generator of Knuth's MMIX. Its high bits are the most
        // random, so the top three are used to scale the backoff by a factor between 8/16 and
        // 15/16.
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        doubled.min(MAX_BACKOFF) * (8 + (self.random >> 61) as u32) / 16
    }

    /// Returns the time at which to replace the connection that was established at `since`, unless
    /// there is new evidence that it reaches the peer. `confirmed_at` is the time of the latest
    /// such evidence.
    fn silent_at(&self, since: Duration, confirmed_at: Duration) -> Duration {
        confirmed_at.max(since + self.setup_time)
            + self.silence_timeout * (1 << self.silent.min(MAX_DOUBLINGS))
    }

    /// Returns how long the peer has been refusing connections without interruption.
    pub(crate) fn refuses_for(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.refuses_since?))
    }

    /// Returns whether the peer has closed the last connection. If it also refuses new ones, the
    /// failure detector recognizes a crash without waiting for the peer timeout.
    pub(crate) fn was_closed(&self) -> bool {
        self.was_closed
    }

    /// Returns the time at which the caller must call [`poll`](Self::poll) again, at the latest.
    pub(crate) fn poll_timeout(&self, confirmed_at: Duration) -> Option<Duration> {
        let due = match self.state {
            State::Waiting { until, .. } => Some(until),
            State::Trying { .. } => None,
            State::Connected { since } => Some(self.silent_at(since, confirmed_at)),
        };
        [due, self.outlet.poll_timeout()].into_iter().flatten().min()
    }

    /// Sends a frame, without any guarantee of delivery. Fails if there is no connection.
    pub(crate) fn send(&mut self, frame: Frame) -> io::Result<()> {
        self.outlet.send(frame)
    }

    /// Closes the connection to the peer's old url, and switches to `outlet`, which sends to its
    /// new url. The next poll connects.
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

    /// Records that this server's own process was suspended for `pause`. The start time of the
    /// current attempt or connection is moved forward by that amount, so that the pause does not
    /// count as silence of the peer.
    pub(crate) fn handle_pause(&mut self, pause: Duration, now: Duration) {
        let (State::Waiting { tried: since, .. }
        | State::Trying { since }
        | State::Connected { since }) = &mut self.state;
        *since += pause;
        // This server made no attempts during the pause, so it cannot know that the peer kept
        // refusing connections. Restart the measurement.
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
    /// Lets a test treat the peer as connected since `since`, without a connection attempt.
    pub(crate) fn assume_connected(&mut self, since: Duration) {
        self.state = State::Connected { since };
    }
}

#[cfg(test)]
mod tests;
