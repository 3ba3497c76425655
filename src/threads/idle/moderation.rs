//! Limits how often a thread runs, so that it takes more envelopes in each turn.

use std::time::Duration;

/// How many turns may follow each other without a pause after a rest.
const BURST: u32 = 5;

/// How many turns skip the pause after a pause that gathered nothing.
const EXEMPT: u32 = 64;

/// Limits the turns of a thread that is woken repeatedly for a few envelopes, as network cards
/// moderate their interrupts. On average there is one turn per `gap`. Each turn finds several
/// envelopes, which share the cost of a frame. The algorithm is a token bucket.
///
/// An application that waits for an answer sends nothing meanwhile, so a pause would only delay it. After a pause that
/// gathered nothing, some turns therefore skip the pause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moderation {
    gap: Duration,
    /// The time that the previous turns account for, at one `gap` each.
    paid_until: Duration,
    /// Whether there was a pause before this turn.
    has_paused: bool,
    /// How many of the next turns skip the pause.
    exempt: u32,
}

impl Moderation {
    pub(super) fn new(gap: Duration) -> Self {
        Self { gap, paid_until: Duration::ZERO, has_paused: false, exempt: 0 }
    }

    /// Returns how long to pause after a turn that took this many envelopes.
    pub(super) fn pause(&mut self, envelopes: usize, now: Duration) -> Duration {
        if self.has_paused && envelopes < 2 {
            self.exempt = EXEMPT;
        }
        self.has_paused = false;
        let earliest = now.saturating_sub(self.gap * BURST);
        self.paid_until = self.paid_until.clamp(earliest, now) + self.gap;
        if self.exempt > 0 {
            self.exempt -= 1;
            return Duration::ZERO;
        }
        let pause = self.paid_until.saturating_sub(now);
        self.has_paused = !pause.is_zero();
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GAP: Duration = Duration::from_micros(100);

    fn micros(number: u64) -> Duration {
        Duration::from_micros(number)
    }

    /// Returns the pauses of twelve turns. The time `apart` passes between a pause and the next
    /// turn.
    fn pauses(moderation: &mut Moderation, envelopes: usize, apart: Duration) -> Vec<u128> {
        let mut now = micros(1_000);
        let mut pauses = Vec::new();
        for _ in 0..12 {
            let pause = moderation.pause(envelopes, now);
            now += pause + apart;
            pauses.push(pause.as_micros());
        }
        pauses
    }

    #[test]
    fn after_a_burst_there_is_one_turn_per_gap() {
        let mut moderation = Moderation::new(GAP);
        let expected = [0, 0, 0, 0, 0, 50, 90, 90, 90, 90, 90, 90];
        assert_eq!(pauses(&mut moderation, 2, micros(10)), expected);
        assert_eq!(pauses(&mut Moderation::new(GAP), 2, GAP), [0; 12]);
    }

    #[test]
    fn a_pause_that_gathers_nothing_suspends_further_pauses() {
        let mut moderation = Moderation::new(GAP);
        let expected = [0, 0, 0, 0, 0, 50, 0, 0, 0, 0, 0, 0];
        assert_eq!(pauses(&mut moderation, 1, micros(10)), expected);
        let mut now = micros(10_000);
        let mut unmoderated = 0;
        while moderation.pause(1, now).is_zero() {
            unmoderated += 1;
            now += micros(10);
        }
        assert!((EXEMPT - 10..=EXEMPT).contains(&unmoderated), "{unmoderated}");
    }
}
