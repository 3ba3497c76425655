//! Estimates the memory of the messages that wait in an outbox.

/// Once more than this many messages are counted, the counts are halved, so that recent messages weigh more.
const DECAY_AFTER: usize = 1_024;

/// Statistics on the sizes of the messages that were recently taken from an outbox. A channel does not reveal the sizes
/// of the messages that are still queued in it, so `estimate` assumes that they resemble the recent messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    messages: usize,
    bytes: usize,
    /// The largest number of bytes that was taken at once.
    largest: usize,
}

impl Sizes {
    pub(super) fn add(&mut self, messages: usize, bytes: usize) {
        if self.messages > DECAY_AFTER {
            self.messages /= 2;
            self.bytes /= 2;
            self.largest /= 2;
        }
        self.messages += messages;
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);
    }

    /// Estimates the total size of the queued messages, by multiplying their number, `messages`, by the mean size of
    /// recent messages. The mean includes `next`, the size of the message that will be dispatched next. The largest
    /// sample is left out of the mean, because it may be an outlier, such as a snapshot.
    pub(super) fn estimate(self, messages: usize, next: usize) -> usize {
        let bytes = self.bytes + next - self.largest.max(next);
        bytes.checked_div(self.messages).map_or(0, |mean| mean.saturating_mul(messages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the estimate for 100 messages after these were taken one by one.
    fn estimate(taken: &[usize], next: usize) -> usize {
        let mut sizes = Sizes::default();
        for bytes in taken {
            sizes.add(1, *bytes);
        }
        sizes.estimate(100, next)
    }

    #[test]
    fn waiting_messages_count_as_large_as_those_before_them() {
        assert_eq!(estimate(&[], 1_000), 0);
        assert_eq!(estimate(&[1_000], 1_000), 100_000);
        assert_eq!(estimate(&[10, 1_000, 10], 1_000), 34_000);
        // Most of the estimate comes from the last thousands of messages.
        assert!(estimate(&[vec![1_000; 5_000], vec![10; 20_000]].concat(), 10) < 1_100);
    }

    #[test]
    fn a_single_large_message_does_not_count() {
        assert_eq!(estimate(&[1 << 30], 10), 1_000);
        assert_eq!(estimate(&[10], 1 << 30), 1_000);
    }
}
