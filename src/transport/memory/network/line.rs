//! The simulated network link from one server to another, and the faults that are injected into it.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::route::NetworkRoute;
use crate::time::Time;

/// The longest delay of a duplicated or reordered frame.
///
/// This delay must be shorter than the peer timeout. After a peer restarts, a delayed frame from
/// its old process can still arrive. The server normally rejects that frame, because the old
/// process has an earlier start time than the new one. But once the peer has been silent for the
/// peer timeout, the server accepts any start time, in case the peer's clock was set back. The
/// delayed frame could then look like another restart.
const DETOUR: Duration = Duration::from_secs(3);

/// The faults that are injected into the traffic from one server to another. `loss`, `repeats` and
/// `detours` are probabilities between 0.0 and 1.0.
#[derive(Clone, Debug, Default)]
pub(crate) struct LineFaults {
    /// The link is cut until this time: all frames on it are lost, and no attempt to connect is
    /// answered.
    pub(crate) cut_until: Time,
    /// The link is stalled until this time: it holds frames back, and delivers them afterwards.
    pub(crate) stalled_until: Time,
    /// Refuses all attempts to connect, as a firewall does.
    pub(crate) refuses: bool,
    /// The share of frames that are lost.
    pub(crate) loss: f64,
    /// The share of frames that arrive twice.
    pub(crate) repeats: f64,
    /// The share of frames that get a random delay of up to `DETOUR`, which lets later frames
    /// overtake them.
    pub(crate) detours: f64,
    pub(crate) delay: Range<Duration>,
    /// The bandwidth in bytes per second. `None` if it is unlimited.
    pub(crate) rate: Option<u64>,
}

/// Simulates the network link from one server to another. Each link has its own random number
/// generator, so traffic on other links does not affect which frames this one loses or delays.
pub(crate) struct SimulatedLine {
    pub(crate) faults: LineFaults,
    /// The arrival time of the previous frame. The next frame cannot arrive earlier, which keeps
    /// the frames in order. Duplicates and frames that are reordered on purpose neither update nor
    /// obey this time.
    last_arrival: Time,
    rng: Rng,
}

impl SimulatedLine {
    pub(super) fn new(seed: u64, NetworkRoute { from, to }: NetworkRoute) -> Self {
        let route = u64::from(from.as_u32()) << 32 | u64::from(to.as_u32());
        // The seeds of two routes may differ in only a few bits. `fork` scrambles the seed, so that
        // the routes' random sequences are unrelated.
        let rng = Rng::with_seed(Rng::with_seed(seed).u64(..) ^ route).fork();
        Self { faults: LineFaults::default(), last_arrival: Time::START, rng }
    }

    pub(super) fn heal(&mut self) {
        self.faults = LineFaults::default();
        self.forget_order();
    }

    /// Allows the next frames to overtake those that are in flight. This is called when a
    /// connection is replaced, because frames are ordered only within one connection.
    pub(super) fn forget_order(&mut self) {
        self.last_arrival = Time::START;
    }

    /// Decides what happens to a frame of this size that is sent at `now`, and returns the arrival
    /// times of its copies. A lost frame has no arrival time, a normal frame has one, and a
    /// duplicated frame has two.
    pub(super) fn transmit(&mut self, bytes: usize, now: Time) -> [Option<Time>; 2] {
        if now < self.faults.cut_until || self.happens(self.faults.loss) {
            return [None, None];
        }
        let mut repeat = None;
        if self.happens(self.faults.repeats) {
            repeat = Some(now + DETOUR.mul_f64(self.rng.f64()));
        }
        if self.happens(self.faults.detours) {
            return [Some(now + DETOUR.mul_f64(self.rng.f64())), repeat];
        }
        let Range { start, end } = self.faults.delay;
        let delay = start + end.saturating_sub(start).mul_f64(self.rng.f64());
        let takes = self
            .faults
            .rate
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(bytes as f64 / rate as f64));
        let at = now.saturating_add(delay).max(self.faults.stalled_until).max(self.last_arrival);
        self.last_arrival = at.saturating_add(takes);
        [Some(self.last_arrival), repeat]
    }

    /// Returns true with probability `share`.
    pub(super) fn happens(&mut self, share: f64) -> bool {
        self.rng.f64() < share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Pid;

    const ROUTE: NetworkRoute = NetworkRoute { from: Pid::new(1), to: Pid::new(2) };

    fn transmit(seed: u64, route: NetworkRoute) -> Vec<Option<Time>> {
        let mut line = SimulatedLine::new(seed, route);
        line.faults.loss = 0.3;
        line.faults.delay = Duration::from_millis(5)..Duration::from_millis(9);
        (0..1_000)
            .map(|millis| line.transmit(0, Time::after_start(Duration::from_millis(millis)))[0])
            .collect()
    }

    #[test]
    fn the_seed_and_the_route_decide_which_frames_are_lost_and_when_others_arrive() {
        assert_eq!(transmit(7, ROUTE), transmit(7, ROUTE));
        assert_ne!(transmit(7, ROUTE), transmit(8, ROUTE));
        assert_ne!(transmit(7, ROUTE), transmit(7, ROUTE.reversed()));
    }

    #[test]
    fn frames_are_lost_and_delayed_as_configured_and_stay_in_order() {
        let arrivals = transmit(7, ROUTE);
        let lost = arrivals.iter().filter(|arrival| arrival.is_none()).count();
        assert!((200..400).contains(&lost), "{lost}");
        assert!(arrivals.iter().flatten().is_sorted());
        let late = |(sent, arrival): (u64, &Option<Time>)| {
            arrival.map(|arrival| arrival - Time::after_start(Duration::from_millis(sent)))
        };
        let range = Duration::from_millis(5)..=Duration::from_millis(9);
        assert!((0..).zip(&arrivals).filter_map(late).all(|late| range.contains(&late)));
    }
}
