//! Histograms of durations, for the metrics.

use std::time::Duration;

#[cfg(feature = "prometheus")]
use raft_cluster::prometheus::prometheus_client::metrics::histogram;

/// A histogram of durations. Without the feature `prometheus`, it is empty and records nothing.
#[derive(Debug)]
pub(crate) struct Histogram {
    #[cfg(feature = "prometheus")]
    pub seconds: histogram::Histogram,
}

impl Histogram {
    /// Returns a histogram whose buckets double from 128 µs to 4 s.
    pub(super) fn new() -> Self {
        Self {
            #[cfg(feature = "prometheus")]
            seconds: histogram::Histogram::new(histogram::exponential_buckets(128e-6, 2.0, 16)),
        }
    }

    #[cfg_attr(not(feature = "prometheus"), expect(unused_variables, reason = "nothing counts"))]
    pub(super) fn add(&self, duration: Duration) {
        #[cfg(feature = "prometheus")]
        self.seconds.observe(duration.as_secs_f64());
    }
}
