//! How long the asker of a question waits for the answer.
//!
//! The library chooses the `msg_id` of a question. The lower 32 bits hold a number with which the
//! asking server matches the answer to the question. The upper 32 bits hold the deadline.
//!
//! The clocks of two servers cannot be compared. While a question is in flight, its deadline is
//! therefore a time on the asker's clock, which also stamps the asker's frames. A frame whose
//! timestamp is past the deadline proves to the receiver that the question has expired, however
//! long the question was delayed. When the question enters the inbox, the receiver
//! [converts](QuestionDeadline::translate) the deadline to its own clock.

use std::time::Duration;

use crate::message::Envelope;
use crate::time::Time;

/// The `msg_id` of a question, and of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuestionId {
    pub(crate) number: u32,
    pub(crate) deadline: QuestionDeadline,
}

impl QuestionId {
    pub(crate) fn of(envelope: &Envelope) -> Self {
        let [a, b, c, d, number @ ..] = envelope.msg_id.to_be_bytes();
        let deadline = QuestionDeadline(u32::from_be_bytes([a, b, c, d]));
        Self { number: u32::from_be_bytes(number), deadline }
    }

    pub(crate) fn to_msg_id(self) -> i64 {
        i64::from(self.deadline.0) << u32::BITS | i64::from(self.number)
    }
}

/// The last millisecond in which an asker waits. The value wraps around after 49 days, so it is
/// compared like a serial number (RFC 1982).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuestionDeadline(u32);

impl QuestionDeadline {
    /// The value for an asker that waits without a limit. A real deadline that happens to have this
    /// value does no harm: its question merely never expires.
    const NONE: Self = Self(u32::MAX);

    /// The longest timeout that gets a real deadline, about 12 days. A longer timeout counts as
    /// unlimited, so that its deadline cannot wrap around into the past.
    const MAX_TIMEOUT: Duration = Duration::from_millis(1 << 30);

    pub(crate) fn after(timeout: Duration, now: Time) -> Self {
        if timeout > Self::MAX_TIMEOUT { Self::NONE } else { Self(millis(now + timeout)) }
    }

    pub(crate) fn has_passed(self, now: Time) -> bool {
        let left = self.0.wrapping_sub(millis(now));
        self != Self::NONE && left > u32::MAX / 2
    }

    /// Converts the deadline from the asker's clock to this server's clock. When this server's
    /// clock shows `now`, the asker's clock must have reached at least `asker_time`. The result may
    /// therefore be later than the true deadline, but never earlier.
    pub(crate) fn translate(self, asker_time: Time, now: Time) -> Self {
        if self == Self::NONE {
            return self;
        }
        let left = self.0.wrapping_sub(millis(asker_time));
        let now_rounded_up = millis(now).wrapping_add(1);
        Self(now_rounded_up.wrapping_add(left))
    }
}

fn millis(time: Time) -> u32 {
    let [.., a, b, c, d] = time.since_start().as_millis().to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::for_each_seed;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn a_deadline_passes_just_after_its_timeout_on_both_clocks() {
        for_each_seed(|rng| {
            // Either clock may wrap around during the timeout.
            let mut draw_micros = |most: u64| Duration::from_micros(rng.u64(..most));
            let asked_at = Time::after_start(draw_micros(1 << 44));
            let received_at = Time::after_start(draw_micros(1 << 44));
            let timeout = draw_micros(1 << 39);

            let sent = QuestionDeadline::after(timeout, asked_at);
            assert!(!sent.has_passed(asked_at + timeout));
            assert!(sent.has_passed(asked_at + timeout + MILLISECOND));

            let received = sent.translate(asked_at, received_at);
            assert!(!received.has_passed(received_at + timeout));
            assert!(received.has_passed(received_at + timeout + MILLISECOND * 3));
        });
    }

    #[test]
    fn a_very_long_timeout_does_not_wrap_into_the_past() {
        let now = Time::after_start(Duration::from_secs(7));
        for timeout in [Duration::from_hours(30 * 24), Duration::MAX] {
            let sent = QuestionDeadline::after(timeout, now);
            assert!(!sent.has_passed(now));
            assert!(!sent.translate(now, now + MILLISECOND).has_passed(now + MILLISECOND));
        }
    }
}
