//! The table of request ids. It ensures that a command is applied only once, even if a client
//! retries it on another server.
//!
//! The table is bounded, so it must forget ids. Its *floor* is the greatest id that it has
//! forgotten.
//!
//! **Each id that was ever recorded is either in the table, or at or below the floor.** An id
//! counts as new only if it is above the floor and not in the table, so no command is applied
//! twice. The only exception is [`Requests::reset_time`], which gives up this guarantee for the ids
//! that it drops.
//!
//! Forgetting ids after a fixed time, without a floor, would not be safe. A partitioned server
//! proposes its copy of a command when it reconnects, however late that is, and the command would
//! then be applied again.
//!
//! The table evicts ids only when it contains too many, never because of their age. This matters if
//! the log time is far ahead of the true time. Each id contains a timestamp, so new ids from
//! clients with correct clocks then look old, and an age limit would refuse them. As it is, such
//! ids are accepted until other clients, which take their timestamps from the log, have filled the
//! table with later ids.
//!
//! The ids and the floor depend only on the log, so all servers make the same decisions. The stored
//! responses can differ between servers, because their sizes depend on the version of the program.
//! Responses therefore have a separate limit, and never affect which commands are applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use raft_cluster::Pid;
use serde::{Deserialize, Deserializer, Serialize};

use super::digest::Digest;
use super::outcomes::NoResponse;
use crate::RequestId;
use crate::timestamp::Timestamp;

/// How long a response is kept, in log time. Expired responses are dropped only when a later
/// command with a request id is applied, so an idle cluster keeps them for longer.
const RESPONSE_RETENTION: Duration = Duration::from_secs(24 * 3_600);

/// How far the timestamp in an id may be ahead of the time of its entry. Without this limit, one
/// busy client with a fast clock could fill the table with ids from the future. Evicting those ids
/// would raise the floor into the future, and the ids of all other clients would then be rejected
/// as too old.
const MAX_AHEAD: Duration = Duration::from_secs(2);

/// The maximum number of expired responses that are dropped while one command is applied. Without
/// this limit, the first command after an idle day would have to drop all responses at once.
const MAX_EXPIRED: usize = 8;

/// The size limits of the request table. The default values must not change between releases,
/// because all servers must forget the same ids. Only simulations use other limits, and a
/// simulation uses the same limits on all its servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLimits {
    pub max_ids: usize,
    /// The limit for all responses together.
    pub max_response_bytes: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { max_ids: 1 << 18, max_response_bytes: 32 << 20 }
    }
}

/// Identifies a command that must be applied at most once. A retry has the same request id and the
/// same digest (a hash of the command).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub id: RequestId,
    pub digest: Digest,
}

/// The recent request ids, and the outcomes of their commands. Clones share the maps, so capturing
/// the table for a snapshot takes constant time.
///
/// The table may come from a forged backup, so the code that uses it must not panic on any value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Requests {
    #[serde(deserialize_with = "decode_map")]
    records: OrdMap<RequestId, RequestRecord>,
    /// The responses to the latest commands, oldest first.
    #[serde(deserialize_with = "decode_map")]
    responses: OrdMap<ResponseKey, Response>,
    /// The greatest id that was forgotten, either because the table evicted it or because a restore
    /// from a backup left its command out. An id that is not in the table is rejected as too old if
    /// it is at or below the floor.
    floor: Option<RequestId>,
    /// How many ids the table recorded in total.
    recorded: u64,
    /// The size of all responses.
    response_bytes: usize,
}

/// What the table stores for one request id. All servers store the same record.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RequestRecord {
    digest: Digest,
    /// If the command was rejected with `NotUpgraded`, the servers that ran an older version.
    not_upgraded: Option<Arc<[Pid]>>,
    response: ResponseKey,
}

/// The key of a stored response. The keys sort in log order, so the oldest response comes first.
/// The request id cannot serve as the key, because ids sort by a timestamp that comes from the
/// client's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ResponseKey {
    /// How many ids the table had recorded before the id of this response.
    number: u64,
    /// The time of the entry.
    time: Timestamp,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Response {
    Encoded(Arc<[u8]>),
    /// Says why the response cannot be encoded.
    Invalid(Arc<str>),
}

/// The outcome of a request that is answered without applying its command, because it is a retry or
/// its id is refused.
pub(super) type KnownOutcome = Result<Arc<[u8]>, NoResponse>;

/// Returns whether an id is so far ahead of the entry time `now` that the client's clock must be
/// wrong. The table refuses such ids.
pub(crate) fn is_from_the_future(id: RequestId, now: Timestamp) -> bool {
    Timestamp::of_id(id).ahead_of(now) > MAX_AHEAD
}

impl Requests {
    /// Raises the floor, so that unknown ids up to `floor` are refused. Ids that are still in the
    /// table keep their outcomes.
    pub(super) fn raise_floor(&mut self, floor: Option<RequestId>) {
        self.floor = self.floor.max(floor);
    }

    /// Returns the greatest id in the table, or the floor if that is greater.
    pub(super) fn greatest(&self) -> Option<RequestId> {
        self.floor.max(self.records.get_max().map(|&(id, _)| id))
    }

    /// Looks up a request. For a retry, this returns the outcome of the first attempt. For an id
    /// that must be refused, it returns the reason. For a new request, it returns `None`, and the
    /// caller must apply the command.
    pub(super) fn answer(
        &mut self,
        request: Request,
        now: Timestamp,
        limits: RequestLimits,
    ) -> Option<KnownOutcome> {
        self.forget_old(now, limits);
        let answer = match self.records.get(&request.id) {
            Some(record) if record.digest == request.digest => self.first_outcome(record),
            Some(_) => Err(NoResponse::Reused),
            None if Some(request.id) <= self.floor => Err(NoResponse::Expired),
            None if is_from_the_future(request.id, now) => Err(NoResponse::WrongClock),
            None => return None,
        };
        Some(answer)
    }

    /// Evicts the smallest ids until the table is within its limit, and raises the floor to the
    /// last evicted id. Also drops a few expired responses.
    fn forget_old(&mut self, now: Timestamp, limits: RequestLimits) {
        while self.records.len() > limits.max_ids {
            let Some(&(smallest, _)) = self.records.get_min() else { break };
            self.remove(smallest);
            self.raise_floor(Some(smallest));
        }
        for _ in 0..MAX_EXPIRED {
            let Some(&(oldest, _)) = self.responses.get_min() else { break };
            // Use the absolute difference, because after a reset of the time, the oldest response
            // may be stamped with a time in the far future.
            let age = now.since_epoch().abs_diff(oldest.time.since_epoch());
            if age <= RESPONSE_RETENTION {
                break;
            }
            self.drop_response(oldest);
        }
    }

    fn first_outcome(&self, record: &RequestRecord) -> KnownOutcome {
        if let Some(pids) = &record.not_upgraded {
            return Err(NoResponse::NotUpgraded(pids.to_vec()));
        }
        match self.responses.get(&record.response) {
            Some(Response::Encoded(bytes)) => Ok(Arc::clone(bytes)),
            Some(Response::Invalid(cause)) => Err(NoResponse::Invalid(cause.to_string())),
            None => Err(NoResponse::AlreadyApplied),
        }
    }

    /// Records the outcome of a new request.
    ///
    /// A request that failed with `NotUpgraded` is recorded too. That error promises the client
    /// that the command was not applied, and the record keeps a delayed copy of the request from
    /// being applied after the upgrade.
    pub(super) fn record(
        &mut self,
        request: Request,
        outcome: Result<&[u8], &NoResponse>,
        now: Timestamp,
        limits: RequestLimits,
    ) {
        let Request { id, digest } = request;
        assert!(Some(id) > self.floor, "a new id is above the floor");
        let key = ResponseKey { number: self.recorded, time: now };
        self.recorded = self.recorded.wrapping_add(1);
        let mut record = RequestRecord { digest, not_upgraded: None, response: key };
        match outcome {
            Ok(bytes) => self.keep(key, Response::Encoded(bytes.into()), limits),
            Err(NoResponse::Invalid(cause)) => {
                self.keep(key, Response::Invalid(cause.as_str().into()), limits);
            }
            Err(NoResponse::NotUpgraded(pids)) => record.not_upgraded = Some(pids[..].into()),
            Err(other) => unreachable!("{other:?} is not the outcome of a new request"),
        }
        self.records.insert(id, record);
    }

    /// Keeps a response, and drops the oldest ones to stay within the limit.
    fn keep(&mut self, key: ResponseKey, response: Response, limits: RequestLimits) {
        // A response that is too large to keep must not evict the others.
        if response.size() > limits.max_response_bytes {
            return;
        }
        self.response_bytes = self.response_bytes.saturating_add(response.size());
        self.responses.insert(key, response);
        while self.response_bytes > limits.max_response_bytes {
            let Some(&(oldest, _)) = self.responses.get_min() else { break };
            self.drop_response(oldest);
        }
    }

    /// Adjusts the table after an operator has reset the log's time to the earlier time `now`.
    /// Lowers the floor (the greatest id that is refused as too old) to `now`, and drops all ids
    /// with a later timestamp. As a consequence, a retry with one of the dropped ids could be
    /// applied a second time.
    ///
    /// Without this adjustment, a floor in the future would cause all new ids to be refused. The
    /// ids with future timestamps would also take up the table's capacity until the log's time had
    /// caught up with them.
    pub(super) fn reset_time(&mut self, now: Timestamp) {
        let present = RequestId::first_at(now.since_epoch());
        self.floor = self.floor.min(Some(present));
        while let Some(&(latest, _)) = self.records.get_max() {
            if latest.time() <= now.since_epoch() {
                break;
            }
            self.remove(latest);
        }
    }

    fn remove(&mut self, id: RequestId) {
        let Some(record) = self.records.remove(&id) else { return };
        self.drop_response(record.response);
    }

    fn drop_response(&mut self, key: ResponseKey) {
        let Some(response) = self.responses.remove(&key) else { return };
        self.response_bytes = self.response_bytes.saturating_sub(response.size());
    }
}

impl Response {
    fn size(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Invalid(cause) => cause.len(),
        }
    }
}

/// Decodes a `BTreeMap`, and converts it to an `OrdMap`. The `Deserialize` implementation of
/// `OrdMap` is avoided because it allocates memory for whatever length the input claims. A forged
/// backup could claim a huge length, and abort the process.
fn decode_map<'de, D, K, V>(from: D) -> Result<OrdMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Clone + Ord,
    V: Deserialize<'de> + Clone,
{
    let entries = BTreeMap::<K, V>::deserialize(from)?;
    Ok(entries.into_iter().collect())
}

#[cfg(test)]
impl Requests {
    pub(super) fn check_invariants(&self, limits: RequestLimits) {
        let Self { records, responses, response_bytes, .. } = self;
        assert!(*response_bytes <= limits.max_response_bytes, "the responses are unbounded");
        // The table can exceed its limit by one, because it evicts old ids before it records a new
        // one.
        assert!(records.len() <= limits.max_ids + 1, "the ids are unbounded");
        assert!(responses.len() <= records.len(), "a response outlives its id");
        let bytes: usize = responses.values().map(Response::size).sum();
        assert_eq!(*response_bytes, bytes, "the size of the responses is miscounted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: RequestLimits = RequestLimits { max_ids: 3, max_response_bytes: 10 };

    /// A day in milliseconds.
    const DAY: u64 = 24 * 3_600_000;

    fn millisecond(number: u64) -> Timestamp {
        Timestamp(number * 1_000)
    }

    fn request(time: u64) -> Request {
        Request {
            id: RequestId::from_parts(millisecond(time).since_epoch(), [1; 10]),
            digest: Digest([0; 16]),
        }
    }

    /// Does what the applier does for a command with the id of this time, which responds with this
    /// text.
    fn propose(
        requests: &mut Requests,
        id: u64,
        now: u64,
        response: &str,
    ) -> Result<String, NoResponse> {
        if let Some(outcome) = requests.answer(request(id), millisecond(now), LIMITS) {
            return outcome.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        }
        requests.record(request(id), Ok(response.as_bytes()), millisecond(now), LIMITS);
        Ok(response.to_owned())
    }

    #[test]
    fn a_full_table_forgets_its_smallest_id_and_refuses_all_up_to_that() {
        let mut requests = Requests::default();
        for id in [30, 20, 40, 50] {
            propose(&mut requests, id, 50, "a").unwrap();
        }
        assert_eq!(propose(&mut requests, 20, 50, "b"), Err(NoResponse::Expired));
        assert_eq!(propose(&mut requests, 19, 50, "b"), Err(NoResponse::Expired));
        assert_eq!(propose(&mut requests, 30, 50, "b").unwrap(), "a");
        assert_eq!(propose(&mut requests, 21, 50, "b").unwrap(), "b");
    }

    #[test]
    fn an_id_may_be_two_seconds_ahead_and_its_response_is_kept_for_a_day() {
        let mut requests = Requests::default();
        assert_eq!(propose(&mut requests, 3_000, 999, "a"), Err(NoResponse::WrongClock));
        assert_eq!(propose(&mut requests, 3_000, 1_000, "b").unwrap(), "b");
        assert_eq!(propose(&mut requests, 3_000, 1_000 + DAY, "c").unwrap(), "b");
        assert_eq!(propose(&mut requests, 3_000, 1_001 + DAY, ""), Err(NoResponse::AlreadyApplied));
    }

    #[test]
    fn an_id_far_behind_the_log_gets_its_response_for_as_long_as_any_other() {
        let mut requests = Requests::default();
        let now = 10 * DAY;
        propose(&mut requests, now, now, "first").unwrap();
        propose(&mut requests, 1, now, "second").unwrap();
        assert_eq!(propose(&mut requests, 1, now, "").unwrap(), "second");
        assert_eq!(propose(&mut requests, now, now, ""), Err(NoResponse::AlreadyApplied));
    }

    #[test]
    fn a_command_after_an_idle_day_drops_only_eight_responses_and_no_id() {
        let limits = RequestLimits::default();
        let mut requests = Requests::default();
        for id in 1..=100 {
            requests.record(request(id), Ok(&[]), millisecond(id), limits);
        }
        requests.forget_old(millisecond(2 * DAY), limits);
        assert_eq!(requests.responses.len(), 92);
        assert_eq!(requests.records.len(), 100);
    }

    #[test]
    fn large_responses_cost_older_responses_but_no_ids() {
        let mut requests = Requests::default();
        propose(&mut requests, 1, 3, "first").unwrap();
        propose(&mut requests, 2, 3, "second").unwrap();
        propose(&mut requests, 3, 3, "beyond the limit").unwrap();
        assert_eq!(propose(&mut requests, 1, 3, ""), Err(NoResponse::AlreadyApplied));
        assert_eq!(propose(&mut requests, 2, 3, "").unwrap(), "second");
        assert_eq!(propose(&mut requests, 3, 3, ""), Err(NoResponse::AlreadyApplied));
    }

    #[test]
    fn a_reset_of_the_time_keeps_the_earlier_ids() {
        let mut requests = Requests::default();
        for id in [10, 20, 30, 5_000, 6_000] {
            propose(&mut requests, id, id, "a").unwrap();
        }
        requests.reset_time(millisecond(100));
        assert_eq!(propose(&mut requests, 10, 100, "b"), Err(NoResponse::Expired));
        assert_eq!(propose(&mut requests, 30, 100, "b").unwrap(), "a");
        assert_eq!(propose(&mut requests, 5_000, 100, "b"), Err(NoResponse::WrongClock));
    }

    #[test]
    fn a_clone_copies_no_id() {
        let mut requests = Requests::default();
        propose(&mut requests, 1, 1, "a").unwrap();
        let clone = requests.clone();
        assert!(clone.records.ptr_eq(&requests.records));
        assert!(clone.responses.ptr_eq(&requests.responses));
    }

    #[test]
    fn forgetting_an_old_id_does_not_lower_the_floor_of_a_restore() {
        let mut requests = Requests::default();
        for id in [10, 20, 30] {
            propose(&mut requests, id, 50, "a").unwrap();
        }
        requests.raise_floor(Some(request(40).id));
        propose(&mut requests, 50, 50, "a").unwrap();
        assert_eq!(propose(&mut requests, 40, 50, "dropped"), Err(NoResponse::Expired));
    }
}
