//! Counts how long things take.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How many buckets there are.
const BUCKETS: usize = 17;

/// The durations below 2⁷, 2⁸, … 2²² µs, which is 4 s, and the longer ones.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    counts: [AtomicU64; BUCKETS],
    /// The sum of all durations, in microseconds.
    sum: AtomicU64,
}

impl Histogram {
    pub(crate) fn add(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bits = (u64::BITS - (micros >> 7).leading_zeros()) as usize;
        self.counts[bits.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns the limit of each bucket in seconds with its count, and the sum of all durations in seconds.
    #[cfg(feature = "prometheus")]
    pub(crate) fn read(&self) -> (Vec<(f64, u64)>, f64) {
        let limits = (7..7 + BUCKETS - 1).map(|bits| (1_u64 << bits) as f64 / 1e6);
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        let buckets = limits.chain([f64::INFINITY]).zip(counts).collect();
        (buckets, self.sum.load(Ordering::Relaxed) as f64 / 1e6)
    }
}

#[cfg(all(test, feature = "prometheus"))]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_below_the_limit_of_its_bucket() {
        for (micros, limit) in [
            (0, 0.000_128),
            (127, 0.000_128),
            (128, 0.000_256),
            (4_194_303, 4.194_304),
            (1 << 22, f64::INFINITY),
        ] {
            let histogram = Histogram::default();
            histogram.add(Duration::from_micros(micros));
            let (buckets, sum) = histogram.read();
            let counted: Vec<_> = buckets.iter().filter(|(_, count)| *count == 1).collect();
            assert_eq!(counted, [&(limit, 1)], "{micros}");
            assert_eq!(sum, micros as f64 / 1e6);
        }
    }
}
