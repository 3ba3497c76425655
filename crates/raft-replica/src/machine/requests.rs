//! The table of request ids. It ensures that a command is applied only once, even if a client retries it on another
//! server.
//!
//! The table is bounded, so it must forget ids. Its *floor* is the greatest id that it has forgotten.
//!
//! **Each id that was ever recorded is either in the table, or at or below the floor.** An id counts as new only if it
//! is above the floor and not in the table, so no command is applied twice. The only exception is
//! [`RequestTable::reset_time`], which gives up this guarantee for the ids that it drops.
//!
//! Forgetting ids after a fixed time, without a floor, would not be safe. A partitioned server proposes its copy of a
//! command when it reconnects, however late that is, and the command would then be applied again.
//!
//! The table evicts ids only when it contains too many, never because of their age. This matters if the log time is far
//! ahead of the true time. Each id contains a timestamp, so new ids from clients with correct clocks then look old, and
//! an age limit would refuse them. As it is, such ids are accepted until other clients, which take their timestamps
//! from the log, have filled the table with later ids.
//!
//! The ids and the floor depend only on the log, so all servers make the same decisions. The stored responses can
//! differ between servers, because their sizes depend on the version of the program. Responses therefore have a
//! separate limit, and never affect which commands are applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use raft_cluster::Pid;
use serde::{Deserialize, Deserializer, Serialize};

use super::digest::Digest;
use super::error::MachineError;
use super::outcomes::NoResponse;
use crate::request_id::RequestId;
use crate::timestamp::Timestamp;

/// How long a response is kept, in log time. Expired responses are dropped only when a later command with a request id
/// is applied, so an idle cluster keeps them for longer.
const RESPONSE_RETENTION: Duration = Duration::from_secs(24 * 3_600);

/// How far the timestamp in an id may be ahead of the time of its entry. Without this limit, one busy client with a
/// fast clock could fill the table with ids from the future. Evicting those ids would raise the floor into the future,
/// and the ids of all other clients would then be rejected as too old.
const MAX_AHEAD: Duration = Duration::from_secs(2);

/// The maximum number of expired responses that are dropped while one command is applied. Without this limit, the first
/// command after an idle day would have to drop all responses at once.
const MAX_EXPIRED: usize = 8;

/// The size limits of the request table. The default values must not change between releases, because all servers must
/// forget the same ids. Only simulations use other limits, and a simulation uses the same limits on all its servers.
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

/// Identifies a command that must be applied at most once. A retry has the same request id and the same digest (a hash
/// of the command).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub id: RequestId,
    pub digest: Digest,
}

/// The request table, as the header of a snapshot stores it. Clones share the maps, so capturing the table for a
/// snapshot takes constant time.
///
/// With a state machine on disk, both maps here stay empty. Their content is stored in the application's database
/// instead, so that a checkpoint writes only the rows that have changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Requests {
    #[serde(deserialize_with = "decode_map")]
    records: OrdMap<RequestId, RequestRecord>,
    #[serde(deserialize_with = "decode_map")]
    responses: OrdMap<ResponseKey, Response>,
    summary: Summary,
}

/// The counters and the floor of the request table. An id that is not in the table is rejected as too old if it is at
/// or below the floor.
///
/// These values may come from a forged backup, so the code that uses them must not panic on any value.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Summary {
    /// The greatest id that was forgotten, either because the table evicted it or because a restore from a backup left
    /// its command out.
    floor: Option<RequestId>,
    /// The greatest id that the table recorded. If the application deletes the table from its database, this id becomes
    /// the floor.
    greatest: Option<RequestId>,
    /// How many ids the table recorded in total.
    recorded: u64,
    /// The size of all responses.
    response_bytes: usize,
}

/// What the table stores for one request id. All servers store the same record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RequestRecord {
    digest: Digest,
    /// If the command was rejected with `NotUpgraded`, the servers that ran an older version.
    not_upgraded: Option<Arc<[Pid]>>,
    response: ResponseKey,
}

/// The key of a stored response. The keys sort in log order, so the oldest response comes first. The request id cannot
/// serve as the key, because ids sort by a timestamp that comes from the client's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ResponseKey {
    /// How many ids the table had recorded before the id of this response.
    pub(crate) number: u64,
    /// The time of the entry.
    pub(crate) time: Timestamp,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Encoded(Arc<[u8]>),
    /// Says why the response cannot be encoded.
    Invalid(Arc<str>),
}

/// A sorted map, in memory or in a database.
pub(crate) trait SortedMap<K, V> {
    fn count(&self) -> Result<usize, MachineError>;
    fn smallest(&self) -> Result<Option<K>, MachineError>;
    fn greatest(&self) -> Result<Option<K>, MachineError>;
    fn get(&self, key: K) -> Result<Option<V>, MachineError>;
    fn insert(&mut self, key: K, value: V) -> Result<(), MachineError>;
    fn remove(&mut self, key: K) -> Result<Option<V>, MachineError>;
}

/// The two maps of the request table for a state machine on disk. They are tables in its database, so an id is recorded
/// in the same transaction as the effects of its command.
pub(crate) struct StoredRequests<'a> {
    pub records: Box<dyn SortedMap<RequestId, RequestRecord> + 'a>,
    pub responses: Box<dyn SortedMap<ResponseKey, Response> + 'a>,
}

/// A mutable view of the request table, which stores the recent request ids and the outcomes of their commands. The
/// view works the same way whether the maps are in memory or in a database.
pub(super) struct RequestTable<'a> {
    records: &'a mut dyn SortedMap<RequestId, RequestRecord>,
    /// The responses to the latest commands, oldest first.
    responses: &'a mut dyn SortedMap<ResponseKey, Response>,
    summary: &'a mut Summary,
}

/// The outcome of a request that is answered without applying its command, because it is a retry or its id is refused.
pub(super) type KnownOutcome = Result<Arc<[u8]>, NoResponse>;

impl Requests {
    /// Returns the table of a machine in memory.
    pub(super) fn table(&mut self) -> RequestTable<'_> {
        let Self { records, responses, summary } = self;
        RequestTable { records, responses, summary }
    }

    /// Returns the request table of a state machine on disk. `stored` gives access to the two maps in its database.
    pub(super) fn table_with<'a>(
        &'a mut self,
        stored: &'a mut StoredRequests<'_>,
    ) -> RequestTable<'a> {
        let StoredRequests { records, responses } = stored;
        RequestTable {
            records: &mut **records,
            responses: &mut **responses,
            summary: &mut self.summary,
        }
    }

    /// Copies a record from the database of a state machine on disk into the map in memory. Tools that read a log use
    /// this to make [`table`](Self::table) reach the same decisions as that state machine.
    pub(super) fn add_record(&mut self, id: RequestId, record: RequestRecord) {
        self.records.insert(id, record);
    }

    /// Raises the floor, so that unknown ids up to `floor` are refused. Ids that are still in the table keep their
    /// outcomes.
    pub(super) fn raise_floor(&mut self, floor: Option<RequestId>) {
        self.summary.floor = self.summary.floor.max(floor);
    }

    /// Returns the greatest id that was recorded, or the floor if that is greater.
    pub(super) fn greatest(&self) -> Option<RequestId> {
        self.summary.floor.max(self.summary.greatest)
    }
}

/// Returns whether an id is so far ahead of the entry time `now` that the client's clock must be wrong. The table
/// refuses such ids.
pub(crate) fn is_from_the_future(id: RequestId, now: Timestamp) -> bool {
    id.time().ahead_of(now) > MAX_AHEAD
}

impl RequestTable<'_> {
    /// Evicts the smallest ids until the table is within its limit, and raises the floor to the last evicted id. Also
    /// drops a few expired responses.
    pub(super) fn forget_old(
        &mut self,
        now: Timestamp,
        limits: RequestLimits,
    ) -> Result<(), MachineError> {
        self.forget_deleted()?;
        while self.records.count()? > limits.max_ids {
            let Some(smallest) = self.records.smallest()? else { break };
            self.remove(smallest)?;
            self.summary.floor = self.summary.floor.max(Some(smallest));
        }
        for _ in 0..MAX_EXPIRED {
            let Some(oldest) = self.responses.smallest()? else { break };
            // Use the absolute difference, because after a reset of the time, the oldest response may be stamped with a
            // time in the far future.
            let age = now.since_epoch().abs_diff(oldest.time.since_epoch());
            if age <= RESPONSE_RETENTION {
                break;
            }
            self.drop_response(oldest)?;
        }
        Ok(())
    }

    /// Checks whether the application has deleted the request table, and if so, raises the floor to the greatest id
    /// that was ever recorded. All deleted ids are then refused as too old, so none of their commands is applied again.
    ///
    /// Such a deletion is possible with a state machine on disk, where the table is part of the application's database.
    /// All servers apply the same deletion, so they still agree.
    fn forget_deleted(&mut self) -> Result<(), MachineError> {
        if self.records.count()? == 0 {
            self.summary.floor = self.summary.floor.max(self.summary.greatest);
        }
        if self.responses.count()? == 0 {
            self.summary.response_bytes = 0;
        }
        Ok(())
    }

    /// Looks up a request. For a retry, this returns the outcome of the first attempt. For an id that must be refused,
    /// it returns the reason. For a new request, it returns `None`, and the caller must apply the command.
    pub(super) fn answer(
        &self,
        request: Request,
        now: Timestamp,
    ) -> Result<Option<KnownOutcome>, MachineError> {
        let answer = match self.records.get(request.id)? {
            Some(record) if record.digest == request.digest => self.first_outcome(&record)?,
            Some(_) => Err(NoResponse::Reused),
            None if Some(request.id) <= self.summary.floor => Err(NoResponse::Expired),
            None if is_from_the_future(request.id, now) => Err(NoResponse::WrongClock),
            None => return Ok(None),
        };
        Ok(Some(answer))
    }

    fn first_outcome(&self, record: &RequestRecord) -> Result<KnownOutcome, MachineError> {
        if let Some(pids) = &record.not_upgraded {
            return Ok(Err(NoResponse::NotUpgraded(pids.to_vec())));
        }
        let answer = match self.responses.get(record.response)? {
            Some(Response::Encoded(bytes)) => Ok(bytes),
            Some(Response::Invalid(cause)) => Err(NoResponse::Invalid(cause.to_string())),
            None => Err(NoResponse::AlreadyApplied),
        };
        Ok(answer)
    }

    /// Records the outcome of a new request.
    ///
    /// A request that failed with `NotUpgraded` is recorded too. That error promises the client that the command was
    /// not applied, and the record keeps a delayed copy of the request from being applied after the upgrade.
    pub(super) fn record(
        &mut self,
        request: Request,
        outcome: Result<&[u8], &NoResponse>,
        now: Timestamp,
        limits: RequestLimits,
    ) -> Result<(), MachineError> {
        let Request { id, digest } = request;
        assert!(Some(id) > self.summary.floor, "a new id is above the floor");
        self.forget_deleted()?;
        self.summary.greatest = self.summary.greatest.max(Some(id));
        let key = ResponseKey { number: self.summary.recorded, time: now };
        self.summary.recorded = self.summary.recorded.wrapping_add(1);
        let mut record = RequestRecord { digest, not_upgraded: None, response: key };
        match outcome {
            Ok(bytes) => self.keep(key, Response::Encoded(bytes.into()), limits)?,
            Err(NoResponse::Invalid(cause)) => {
                self.keep(key, Response::Invalid(cause.as_str().into()), limits)?;
            }
            Err(NoResponse::NotUpgraded(pids)) => record.not_upgraded = Some(pids[..].into()),
            Err(other) => unreachable!("{other:?} is not the outcome of a new request"),
        }
        self.records.insert(id, record)
    }

    /// Keeps a response, and drops the oldest ones to stay within the limit.
    fn keep(
        &mut self,
        key: ResponseKey,
        response: Response,
        limits: RequestLimits,
    ) -> Result<(), MachineError> {
        // A response that is too large to keep must not evict the others.
        if response.size() > limits.max_response_bytes {
            return Ok(());
        }
        self.summary.response_bytes = self.summary.response_bytes.saturating_add(response.size());
        self.responses.insert(key, response)?;
        while self.summary.response_bytes > limits.max_response_bytes {
            let Some(oldest) = self.responses.smallest()? else { break };
            self.drop_response(oldest)?;
        }
        Ok(())
    }

    /// Adjusts the table after an operator has reset the log's time to the earlier time `now`. Lowers the floor (the
    /// greatest id that is refused as too old) to `now`, and drops all ids with a later timestamp. As a consequence, a
    /// retry with one of the dropped ids could be applied a second time.
    ///
    /// Without this adjustment, a floor in the future would cause all new ids to be refused. The ids with future
    /// timestamps would also take up the table's capacity until the log's time had caught up with them.
    pub(super) fn reset_time(&mut self, now: Timestamp) -> Result<(), MachineError> {
        self.forget_deleted()?;
        let present = RequestId::first_at(now);
        self.summary.floor = self.summary.floor.min(Some(present));
        while let Some(latest) = self.records.greatest()? {
            if latest.time() <= now {
                break;
            }
            self.remove(latest)?;
        }
        self.summary.greatest = self.records.greatest()?;
        Ok(())
    }

    fn remove(&mut self, id: RequestId) -> Result<(), MachineError> {
        let Some(record) = self.records.remove(id)? else { return Ok(()) };
        self.drop_response(record.response)
    }

    fn drop_response(&mut self, key: ResponseKey) -> Result<(), MachineError> {
        let Some(response) = self.responses.remove(key)? else { return Ok(()) };
        self.summary.response_bytes = self.summary.response_bytes.saturating_sub(response.size());
        Ok(())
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

impl<K: Copy + Ord, V: Clone> SortedMap<K, V> for OrdMap<K, V> {
    fn count(&self) -> Result<usize, MachineError> {
        Ok(self.len())
    }

    fn smallest(&self) -> Result<Option<K>, MachineError> {
        Ok(self.get_min().map(|&(key, _)| key))
    }

    fn greatest(&self) -> Result<Option<K>, MachineError> {
        Ok(self.get_max().map(|&(key, _)| key))
    }

    fn get(&self, key: K) -> Result<Option<V>, MachineError> {
        Ok(OrdMap::get(self, &key).cloned())
    }

    fn insert(&mut self, key: K, value: V) -> Result<(), MachineError> {
        OrdMap::insert(self, key, value);
        Ok(())
    }

    fn remove(&mut self, key: K) -> Result<Option<V>, MachineError> {
        Ok(OrdMap::remove(self, &key))
    }
}

/// Decodes a `BTreeMap`, and converts it to an `OrdMap`. The `Deserialize` implementation of `OrdMap` is avoided
/// because it allocates memory for whatever length the input claims. A forged backup could claim a huge length, and
/// abort the process.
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
        let Self { records, responses, summary } = self;
        assert!(summary.response_bytes <= limits.max_response_bytes, "the responses are unbounded");
        // The remaining checks need the maps. With a state machine on disk, the maps are in the database, and `records`
        // is empty.
        let Some((greatest, _)) = records.get_max() else { return };
        assert!(Some(*greatest) <= self.greatest(), "a restore would not refuse {greatest:?}");
        // The table can exceed its limit by one, because it evicts old ids before it records a new one.
        assert!(records.len() <= limits.max_ids + 1, "the ids are unbounded");
        assert!(responses.len() <= records.len(), "a response outlives its id");
        let bytes: usize = responses.values().map(Response::size).sum();
        assert_eq!(summary.response_bytes, bytes, "the size of the responses is miscounted");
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
        Request { id: RequestId::from_parts(millisecond(time), [1; 10]), digest: Digest([0; 16]) }
    }

    /// Does what the applier does for a command with the id of this time, which responds with this text.
    fn propose(
        requests: &mut Requests,
        id: u64,
        now: u64,
        response: &str,
    ) -> Result<String, NoResponse> {
        let mut table = requests.table();
        table.forget_old(millisecond(now), LIMITS).unwrap();
        if let Some(outcome) = table.answer(request(id), millisecond(now)).unwrap() {
            return outcome.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        }
        table.record(request(id), Ok(response.as_bytes()), millisecond(now), LIMITS).unwrap();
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
        let mut table = requests.table();
        for id in 1..=100 {
            table.record(request(id), Ok(&[]), millisecond(id), limits).unwrap();
        }
        table.forget_old(millisecond(2 * DAY), limits).unwrap();
        assert_eq!(table.responses.count().unwrap(), 92);
        assert_eq!(table.records.count().unwrap(), 100);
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
        requests.table().reset_time(millisecond(100)).unwrap();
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
