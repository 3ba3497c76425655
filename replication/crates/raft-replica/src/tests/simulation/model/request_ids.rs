//! The model's table of request ids.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Outcome, Retention};
use crate::RequestId;
use crate::machine::RequestLimits;
use crate::tests::journal::RESPONSE_BYTES;
use crate::timestamp::Timestamp;

const MAX_AHEAD: Duration = Duration::from_secs(2);
const DAY: Duration = Duration::from_secs(24 * 3_600);

#[derive(Clone)]
pub(super) struct RequestIds {
    limits: RequestLimits,
    known: BTreeMap<RequestId, FirstAttempt>,
    /// The greatest id that the table evicted.
    floor: Option<RequestId>,
    /// How many ids were ever recorded.
    recorded: usize,
}

#[derive(Clone)]
struct FirstAttempt {
    command: u64,
    outcome: Outcome,
    /// How many ids were recorded before.
    number: usize,
    time: Timestamp,
    /// A later lookup was more than a day away.
    is_old: bool,
}

impl RequestIds {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self { limits, known: BTreeMap::new(), floor: None, recorded: 0 }
    }

    pub(super) fn ids(&self) -> Vec<RequestId> {
        self.known.keys().copied().collect()
    }

    /// Returns the outcome of an attempt, or `None` if its command must be applied.
    pub(super) fn look_up(
        &mut self,
        id: RequestId,
        command: u64,
        now: Timestamp,
    ) -> Option<Outcome> {
        while self.known.len() > self.limits.max_ids {
            let smallest = self.known.pop_first().map(|(id, _)| id);
            self.floor = self.floor.max(smallest);
        }
        for first in self.known.values_mut() {
            first.is_old |= now.since_epoch().abs_diff(first.time.since_epoch()) > DAY;
        }
        match self.known.get(&id) {
            Some(first) if first.command == command => Some(self.repeat(first)),
            Some(_) => Some(Outcome::Reused),
            None if Some(id) <= self.floor => Some(Outcome::Expired),
            None if Timestamp::of_id(id).ahead_of(now) > MAX_AHEAD => Some(Outcome::WrongClock),
            None => None,
        }
    }

    fn repeat(&self, first: &FirstAttempt) -> Outcome {
        let Outcome::Applied { command, .. } = first.outcome else { return first.outcome.clone() };
        let has_later_response = |other: &&FirstAttempt| {
            other.number >= first.number && matches!(other.outcome, Outcome::Applied { .. })
        };
        // The oldest response goes first, so this one is kept only together with all later ones.
        let fewest = self.known.values().filter(has_later_response).count();
        let most = self.recorded - first.number;
        let bytes: RangeInclusive<usize> =
            fewest * RESPONSE_BYTES.start()..=most * RESPONSE_BYTES.end();
        let response = if *bytes.start() > self.limits.max_response_bytes {
            Retention::Dropped
        } else if *bytes.end() > self.limits.max_response_bytes || first.is_old {
            Retention::Uncertain
        } else {
            Retention::Kept
        };
        Outcome::Applied { command, response }
    }

    pub(super) fn record(
        &mut self,
        id: RequestId,
        command: u64,
        outcome: &Outcome,
        time: Timestamp,
    ) {
        let outcome = outcome.clone();
        let number = self.recorded;
        self.recorded += 1;
        let first = FirstAttempt { command, outcome, number, time, is_old: false };
        self.known.insert(id, first);
    }

    /// Follows a restore that drops commands.
    pub(super) fn raise_floor(&mut self, floor: Option<RequestId>) {
        self.floor = self.floor.max(floor);
    }

    /// Follows a restore that sets the time back.
    pub(super) fn reset_time(&mut self, now: Timestamp) {
        self.floor = self.floor.min(Some(RequestId::from_parts(now.since_epoch(), [0; 10])));
        self.known.retain(|id, _| id.time() <= now.since_epoch());
    }
}
