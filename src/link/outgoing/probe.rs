//! Decides when to request an acknowledgement again.

use std::time::Duration;

/// The probe timer, as in RFC 9002.
///
/// Frames can be lost when a connection breaks, and the peer notices the gap only when a later frame arrives. If an
/// acknowledgement is overdue, the sender therefore sends a *probe*: a heartbeat that reveals the gap and requests an
/// acknowledgement. The wait doubles after each probe, until the peer acknowledges new data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Probe {
    /// The start of the current wait: the time of the last probe or the last progress, whichever is later. Progress
    /// means that new data was acknowledged, or that sending began with nothing in flight.
    since: Duration,
    /// How many probes were sent since `handle_progress` last reset the timer.
    probes: u32,
}

impl Probe {
    pub(super) fn handle_progress(&mut self, now: Duration) {
        *self = Self { since: now, probes: 0 };
    }

    pub(super) fn handle_probe(&mut self, now: Duration) {
        self.since = now;
        self.probes += 1;
    }

    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.since += pause;
    }

    /// Returns the time at which the next probe is due. The wait starts at `timeout` and doubles with each probe, up to
    /// `max_timeout`.
    pub(super) fn due(&self, timeout: Duration, max_timeout: Duration) -> Duration {
        let doubled = timeout.saturating_mul(1_u32.checked_shl(self.probes).unwrap_or(u32::MAX));
        self.since + doubled.min(max_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::at;

    #[test]
    fn probes_never_stop_and_a_pause_postpones_them() {
        let mut probe = Probe::default();
        for _ in 0..40 {
            probe.handle_probe(at(1_000));
        }
        probe.handle_pause(at(7));
        assert_eq!(probe.due(at(50), at(500)), at(1_507));
    }
}
