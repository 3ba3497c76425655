//! Measures how many more voters may fail, by regularly asking all members for their status. This
//! *inquiry* runs in the background, so that a request for the metrics never has to wait for other
//! servers.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::engine::InquiryId;

/// The shortest time between the starts of two inquiries.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long an inquiry waits for members that are silent or behind.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How many more voters may fail, according to the latest completed inquiry.
///
/// No other data depends on these values, so relaxed access is enough.
#[derive(Debug, Default)]
pub(crate) struct FailureTolerance {
    /// Whether the metrics need this value. It stays `false` on a server that exports no metrics,
    /// and such a server sends no inquiries for it.
    is_measured: AtomicBool,
    voters: AtomicUsize,
}

#[cfg(any(test, feature = "prometheus"))]
impl FailureTolerance {
    pub(crate) fn start_measuring(&self) {
        self.is_measured.store(true, Ordering::Relaxed);
    }

    /// Returns the latest result, or 0 before the first one.
    pub(crate) fn get(&self) -> usize {
        self.voters.load(Ordering::Relaxed)
    }
}

/// Regularly starts an inquiry into the status of all members, with at most one in progress. The
/// engine thread owns it.
#[derive(Debug)]
pub(super) struct Surveyor {
    open: Option<InquiryId>,
    due: Instant,
}

impl Surveyor {
    pub(super) fn new(now: Instant) -> Self {
        Self { open: None, due: now }
    }

    /// Calls `inquire` with a timeout if the next inquiry is due.
    pub(super) fn poll(
        &mut self,
        tolerance: &FailureTolerance,
        now: Instant,
        inquire: impl FnOnce(Duration) -> InquiryId,
    ) {
        if self.open.is_none() && now >= self.due && tolerance.is_measured.load(Ordering::Relaxed) {
            self.open = Some(inquire(TIMEOUT));
            self.due = now + INTERVAL;
        }
    }

    /// Stores `voters` as the new failure tolerance, unless `id` belongs to an inquiry that someone
    /// else started. `voters` is `None` if no majority is healthy, which is stored as 0.
    pub(super) fn handle_answer(
        &mut self,
        tolerance: &FailureTolerance,
        id: InquiryId,
        voters: Option<usize>,
    ) {
        if self.open == Some(id) {
            self.open = None;
            tolerance.voters.store(voters.unwrap_or(0), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: InquiryId = InquiryId(1);
    const OPERATORS: InquiryId = InquiryId(2);

    fn inquires(survey: &mut Surveyor, tolerance: &FailureTolerance, now: Instant) -> bool {
        let mut has_inquired = false;
        survey.poll(tolerance, now, |_| {
            has_inquired = true;
            OWN
        });
        has_inquired
    }

    #[test]
    fn inquiries_begin_on_demand_and_repeat_one_at_a_time() {
        let start = Instant::now();
        let tolerance = FailureTolerance::default();
        let mut survey = Surveyor::new(start);
        assert!(!inquires(&mut survey, &tolerance, start));

        tolerance.start_measuring();
        assert!(inquires(&mut survey, &tolerance, start));
        survey.handle_answer(&tolerance, OWN, Some(1));
        assert!(!inquires(&mut survey, &tolerance, start + INTERVAL / 2));
        assert!(inquires(&mut survey, &tolerance, start + INTERVAL));

        survey.handle_answer(&tolerance, OPERATORS, Some(2));
        assert!(!inquires(&mut survey, &tolerance, start + INTERVAL * 3));
        assert_eq!(tolerance.get(), 1, "the last result holds during an inquiry");
        survey.handle_answer(&tolerance, OWN, None);
        assert_eq!(tolerance.get(), 0);
    }
}
