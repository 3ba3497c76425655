//! The table of request ids. It lets a client repeat a command on any server.
//!
//! **Each id that was ever recorded is in the table, or is at or below its floor.** Only the other ids count as new,
//! so no id is applied twice. An expiry alone would not do: a server that was cut off proposes its copy of a
//! command when it returns, however late that is. Only [`Requests::reset_time`] gives this up, for the ids that it drops.
//!
//! The ids and the floor follow from the log alone, so all servers decide alike. The responses do not: their sizes
//! differ between versions of a program. So they have a limit of their own, and never decide what is applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use raft_cluster::Pid;
use serde::{Deserialize, Deserializer, Serialize};

use super::digest::Digest;
use super::outcomes::NoResponse;
use crate::entry::Timestamp;
use crate::request_id::RequestId;

/// How much older than the current entry an id may be before the table forgets it.
const RETENTION: Duration = Duration::from_secs(3_600);

/// How far an id may be ahead of its entry. A busy client with later ids would lift the floor above all other clients.
const MAX_AHEAD: Duration = Duration::from_secs(2);

/// The size of the table. The defaults are part of the format. Only simulations choose others, for all their servers.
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

/// An attempt to apply a command once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub id: RequestId,
    pub digest: Digest,
}

/// The recent ids, and their outcomes. A clone shares the maps, so a snapshot captures them in constant time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Requests {
    #[serde(deserialize_with = "decode_map")]
    records: OrdMap<RequestId, Record>,
    /// The greatest id that the table has forgotten.
    floor: Option<RequestId>,
    /// The responses of the greatest ids that were applied.
    #[serde(deserialize_with = "decode_map")]
    responses: OrdMap<RequestId, Response>,
    response_bytes: usize,
}

/// What all servers know about an id.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    digest: Digest,
    /// The `VERSION` of the program that has encoded the command.
    version: u32,
    /// If the command was not applied: the servers that had an older version.
    not_upgraded: Option<Arc<[Pid]>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Response {
    Encoded(Arc<[u8]>),
    /// Says why the response cannot be encoded.
    Invalid(Arc<str>),
}

impl Requests {
    /// Forgets the smallest ids while they are too many or too old, and raises the floor.
    pub(super) fn forget_old(&mut self, now: Timestamp, limits: RequestLimits) {
        while let Some(&(oldest, _)) = self.records.get_min() {
            let has_expired = now.ahead_of(oldest.time()) > RETENTION;
            if !has_expired && self.records.len() <= limits.max_ids {
                break;
            }
            self.remove(oldest);
            // Each recorded id is above the floor, so this raises it.
            self.floor = Some(oldest);
        }
    }

    /// Returns the outcome of a request whose command must not be applied. Returns `None` if the request is new.
    ///
    /// `version` is that of the proposer. Digests of different versions are not compared: a new field changes the
    /// encoding of an honest retry, and `Reused` would make its client apply the command again under a new id.
    pub(super) fn answer(
        &self,
        request: Request,
        version: u32,
        now: Timestamp,
    ) -> Option<Result<&[u8], NoResponse>> {
        match self.records.get(&request.id) {
            Some(record) if record.digest == request.digest || record.version != version => {
                Some(self.first_outcome(request.id, record))
            }
            Some(_) => Some(Err(NoResponse::Reused)),
            None if Some(request.id) <= self.floor => Some(Err(NoResponse::Expired)),
            None if request.id.time().ahead_of(now) > MAX_AHEAD => {
                Some(Err(NoResponse::WrongClock))
            }
            None => None,
        }
    }

    fn first_outcome(&self, id: RequestId, record: &Record) -> Result<&[u8], NoResponse> {
        if let Some(pids) = &record.not_upgraded {
            return Err(NoResponse::NotUpgraded(pids.to_vec()));
        }
        match self.responses.get(&id) {
            Some(Response::Encoded(bytes)) => Ok(bytes),
            Some(Response::Invalid(cause)) => Err(NoResponse::Invalid(cause.to_string())),
            None => Err(NoResponse::Lost),
        }
    }

    /// Records the outcome of a new request. That includes `NotUpgraded`, which promises that the command is not applied.
    pub(super) fn record(
        &mut self,
        request: Request,
        version: u32,
        outcome: Result<&[u8], &NoResponse>,
        limits: RequestLimits,
    ) {
        let Request { id, digest } = request;
        assert!(Some(id) > self.floor, "a new id is above the floor");
        let mut record = Record { digest, version, not_upgraded: None };
        match outcome {
            Ok(bytes) => self.keep(id, Response::Encoded(bytes.into()), limits),
            Err(NoResponse::Invalid(cause)) => {
                self.keep(id, Response::Invalid(cause.as_str().into()), limits);
            }
            Err(NoResponse::NotUpgraded(pids)) => record.not_upgraded = Some(pids[..].into()),
            Err(other) => unreachable!("{other:?} is not the outcome of a new request"),
        }
        self.records.insert(id, record);
    }

    /// Keeps a response, and drops those of the smallest ids to make room.
    fn keep(&mut self, id: RequestId, response: Response, limits: RequestLimits) {
        // A response that cannot stay must not cost the others.
        if response.size() > limits.max_response_bytes {
            return;
        }
        self.response_bytes += response.size();
        self.responses.insert(id, response);
        while self.response_bytes > limits.max_response_bytes {
            let Some(&(oldest, _)) = self.responses.get_min() else { break };
            self.drop_response(oldest);
        }
    }

    /// Continues at an earlier time, after an operator has reset it. The later ids lose their protection.
    ///
    /// Otherwise a floor in the future would refuse all new ids, and the later ids would fill the table for as long.
    pub(super) fn reset_time(&mut self, now: Timestamp) {
        let present = RequestId::from_parts(now, [0; 10]);
        self.floor = self.floor.min(Some(present));
        while let Some(&(latest, _)) = self.records.get_max() {
            if latest.time() <= now {
                break;
            }
            self.remove(latest);
        }
    }

    fn remove(&mut self, id: RequestId) {
        self.records.remove(&id);
        self.drop_response(id);
    }

    fn drop_response(&mut self, id: RequestId) {
        if let Some(response) = self.responses.remove(&id) {
            self.response_bytes -= response.size();
        }
    }

    /// Returns whether the table keeps its invariants. A decoded one may have any content.
    pub(super) fn is_consistent(&self) -> bool {
        let is_above_floor = self.records.get_min().is_none_or(|(id, _)| Some(*id) > self.floor);
        let response_bytes: usize = self.responses.values().map(Response::size).sum();
        is_above_floor && response_bytes == self.response_bytes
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

/// The decoder of `OrdMap` allocates whatever length the input claims, so a forged backup could abort the process.
fn decode_map<'de, D: Deserializer<'de>, V: Deserialize<'de> + Clone>(
    from: D,
) -> Result<OrdMap<RequestId, V>, D::Error> {
    let entries = BTreeMap::<RequestId, V>::deserialize(from)?;
    Ok(entries.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: RequestLimits = RequestLimits { max_ids: 3, max_response_bytes: 10 };

    fn millisecond(number: u64) -> Timestamp {
        Timestamp(number * 1_000)
    }

    fn request(time: u64) -> Request {
        Request { id: RequestId::from_parts(millisecond(time), [1; 10]), digest: Digest(0) }
    }

    /// Does what the applier does for a command with the id of this time, which responds with this text.
    fn propose(
        requests: &mut Requests,
        id: u64,
        now: u64,
        response: &str,
    ) -> Result<String, NoResponse> {
        requests.forget_old(millisecond(now), LIMITS);
        if let Some(outcome) = requests.answer(request(id), 0, millisecond(now)) {
            return outcome.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        }
        requests.record(request(id), 0, Ok(response.as_bytes()), LIMITS);
        assert!(requests.is_consistent());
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
    fn a_retry_through_another_version_is_never_a_reuse() {
        let mut requests = Requests::default();
        propose(&mut requests, 1, 1, "first").unwrap();
        let encoded_anew = Request { digest: Digest(7), ..request(1) };
        let answer = |version| requests.answer(encoded_anew, version, millisecond(1));
        assert_eq!(answer(0), Some(Err(NoResponse::Reused)));
        assert_eq!(answer(1), Some(Ok(&b"first"[..])));
    }

    #[test]
    fn an_id_may_be_two_seconds_ahead_and_is_kept_for_an_hour() {
        let mut requests = Requests::default();
        assert_eq!(propose(&mut requests, 3_000, 999, "a"), Err(NoResponse::WrongClock));
        assert_eq!(propose(&mut requests, 3_000, 1_000, "b").unwrap(), "b");
        assert_eq!(propose(&mut requests, 3_000, 3_603_000, "c").unwrap(), "b");
        assert_eq!(propose(&mut requests, 3_000, 3_603_001, "d"), Err(NoResponse::Expired));
    }

    #[test]
    fn large_responses_cost_older_responses_but_no_ids() {
        let mut requests = Requests::default();
        propose(&mut requests, 1, 3, "first").unwrap();
        propose(&mut requests, 2, 3, "second").unwrap();
        propose(&mut requests, 3, 3, "beyond the limit").unwrap();
        assert_eq!(propose(&mut requests, 1, 3, ""), Err(NoResponse::Lost));
        assert_eq!(propose(&mut requests, 2, 3, "").unwrap(), "second");
        assert_eq!(propose(&mut requests, 3, 3, ""), Err(NoResponse::Lost));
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
}
