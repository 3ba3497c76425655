//! Reproduces the decisions of the request table without a state machine, so that tools that read a log can tell which
//! commands were applied.

use uuid::Uuid;

use super::error::MachineError;
use super::item::Item;
use super::outcomes::NoResponse;
use super::requests::{Request, RequestLimits, Requests};
use super::snapshot::SnapshotHeader;
use crate::encoding::decode;
use crate::entry::LogEntry;
use crate::request_id::RequestId;
use crate::storage::RequestRows;
use crate::timestamp::Timestamp;

/// What the servers do with a command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CommandOutcome {
    /// The servers pass the command to `apply`.
    Applied,
    /// The servers skip the command, because they have applied an earlier attempt with the same request id.
    Retry,
    /// The servers skip the command, and its client gets [`Reused`](crate::ProposeError::Reused),
    /// [`Expired`](crate::ProposeError::Expired), [`WrongClock`](crate::ProposeError::WrongClock) or
    /// [`NotUpgraded`](crate::ProposeError::NotUpgraded).
    Refused,
}

/// Replays log entries against the table of request ids, with the same operations as the applier. No state machine runs
/// here, so each command is recorded with an empty response. That is safe because stored responses never affect whether
/// a command is applied.
#[derive(Debug)]
pub(crate) struct RequestReplay {
    requests: Requests,
    limits: RequestLimits,
    /// The time of the current entry.
    now: Timestamp,
}

impl RequestReplay {
    /// Starts from the request table of a snapshot. For a machine on disk, the table is not in the header, so `rows`
    /// must hold its rows from the database.
    ///
    /// Returns `None` if a row is malformed.
    pub(crate) fn new(
        snapshot: &SnapshotHeader,
        rows: RequestRows,
        limits: RequestLimits,
    ) -> Option<Self> {
        let mut requests = snapshot.requests.clone();
        for (id, record) in rows {
            let id = RequestId::try_from(Uuid::from_u128(id)).ok()?;
            requests.add_record(id, decode(&record.into()).ok()?);
        }
        Some(Self { requests, limits, now: snapshot.time })
    }

    /// Advances to the next entry, whether or not it contains commands.
    pub(crate) fn begin_entry(&mut self, entry: &LogEntry) {
        if let Some(origin) = entry.origin() {
            self.requests.raise_floor(origin.request_floor);
        }
        if entry.time < self.now {
            infallible(self.requests.table().reset_time(entry.time));
        }
        self.now = entry.time;
    }

    /// Returns what the servers do with the next command of the current entry. If the request table finds that the
    /// command is a retry, or refuses its id, the result is `Retry` or `Refused`. Otherwise the result is `if_new`, the
    /// outcome that the caller has determined for a first attempt.
    pub(crate) fn decide(&mut self, item: Item<'_>, if_new: CommandOutcome) -> CommandOutcome {
        match item {
            Item::Command(_) => if_new,
            Item::Once(request, _) => infallible(self.decide_request(request, if_new)),
        }
    }

    fn decide_request(
        &mut self,
        request: Request,
        if_new: CommandOutcome,
    ) -> Result<CommandOutcome, MachineError> {
        let mut table = self.requests.table();
        table.forget_old(self.now, self.limits)?;
        match table.answer(request, self.now)? {
            Some(Ok(_) | Err(NoResponse::Invalid(_) | NoResponse::AlreadyApplied)) => {
                Ok(CommandOutcome::Retry)
            }
            Some(Err(_)) => Ok(CommandOutcome::Refused),
            None => {
                let not_upgraded = NoResponse::NotUpgraded(Vec::new());
                let is_applied = if_new == CommandOutcome::Applied;
                let outcome = if is_applied { Ok(&[][..]) } else { Err(&not_upgraded) };
                table.record(request, outcome, self.now, self.limits)?;
                Ok(if_new)
            }
        }
    }
}

fn infallible<T>(result: Result<T, MachineError>) -> T {
    result.unwrap_or_else(|error| unreachable!("a table in memory cannot fail: {error}"))
}
