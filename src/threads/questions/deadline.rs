//! How long the asker of a question waits for the answer.
//!
//! The library chooses the `msg_id` of a question. The lower 32 bits hold a number with which the
//! asking server matches the answer to the question. The upper 32 bits say how long the asker
//! waits.
//!
//! The clocks of two servers cannot be compared, so while the question is in flight, the upper bits
//! hold the remaining time in milliseconds. When the question enters the inbox, the receiving
//! server overwrites those bits with the corresponding deadline on its own clock.

use std::time::{Duration, Instant};

use crate::message::Envelope;

/// The value of `deadline` which means that the asker waits without a time limit, or that the limit
/// is unknown.
const FOREVER: u32 = u32::MAX;

/// The `msg_id` of a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuestionId {
    pub(crate) number: u32,
    /// When the asker stops waiting for the answer, in milliseconds. The asker sends this as the
    /// time remaining, because the servers' clocks differ. When the question enters the inbox, the
    /// receiver replaces it with a point in time on its own `DeadlineClock`.
    deadline: u32,
}

impl QuestionId {
    /// Creates the id of a question whose asker waits without a limit.
    pub(crate) fn new(number: u32) -> Self {
        Self { number, deadline: FOREVER }
    }

    pub(crate) fn of(question: &Envelope) -> Self {
        Self::read(question.msg_id)
    }

    pub(crate) fn read(msg_id: i64) -> Self {
        let [a, b, c, d, number @ ..] = msg_id.to_be_bytes();
        Self { number: u32::from_be_bytes(number), deadline: u32::from_be_bytes([a, b, c, d]) }
    }

    pub(crate) fn to_msg_id(self) -> i64 {
        i64::from(self.deadline) << u32::BITS | i64::from(self.number)
    }

    /// Sets how long the asker waits.
    pub(crate) fn within(self, timeout: Duration) -> Self {
        let millis = timeout.as_nanos().div_ceil(1_000_000);
        let deadline = i32::try_from(millis).map_or(FOREVER, i32::unsigned_abs);
        Self { deadline, ..self }
    }
}

/// The millisecond clock on which a server measures the deadlines of received questions. Its value
/// has 32 bits, so it wraps around to zero after 49 days.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadlineClock(Instant);

impl DeadlineClock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    fn millis(self) -> u32 {
        let [.., a, b, c, d] = self.0.elapsed().as_millis().to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    /// Converts the deadline of a newly arrived question to a time on this clock. On arrival,
    /// `id.deadline` holds a duration, because the servers' clocks differ. For example, 500 ms
    /// remaining become the deadline 7,500 if this clock shows 7,000.
    pub(crate) fn arrived(self, id: QuestionId) -> QuestionId {
        match id.deadline {
            FOREVER => id,
            left => QuestionId { deadline: self.millis().wrapping_add(left), ..id },
        }
    }

    /// Returns whether the asker of a received question stopped waiting.
    pub(crate) fn is_over(self, id: QuestionId) -> bool {
        let left = id.deadline.wrapping_sub(self.millis());
        id.deadline != FOREVER && (left == 0 || left > u32::MAX / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_keeps_its_number_and_its_deadline() {
        let clock = DeadlineClock::start();
        let hour = Duration::from_secs(3_600);
        for (timeout, is_over) in [(Duration::ZERO, true), (hour, false), (Duration::MAX, false)] {
            let sent = QuestionId::new(u32::MAX).within(timeout);
            let arrived = clock.arrived(QuestionId::read(sent.to_msg_id()));
            let read = QuestionId::read(arrived.to_msg_id());
            assert_eq!(read.number, u32::MAX, "{timeout:?}");
            assert_eq!(clock.is_over(read), is_over, "{timeout:?}");
        }
    }
}
