//! Reproduces the decisions of the request table without a state machine, so that tools that read a
//! log can tell which commands were applied.

use super::item::Item;
use super::outcomes::NoResponse;
use super::requests::{RequestLimits, Requests};
use super::snapshot::SnapshotHeader;
use crate::entry::LogEntry;
use crate::timestamp::Timestamp;

/// What the servers do with a command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CommandOutcome {
    /// The servers pass the command to `apply`.
    Applied,
    /// The servers skip the command, because they have applied an earlier attempt with the same
    /// request id.
    Retry,
    /// The servers skip the command, and its client gets [`Reused`](crate::ProposeError::Reused),
    /// [`Expired`](crate::ProposeError::Expired), [`WrongClock`](crate::ProposeError::WrongClock)
    /// or [`NotUpgraded`](crate::ProposeError::NotUpgraded).
    Refused,
}

/// Replays log entries against the table of request ids, with the same operations as the applier.
/// No state machine runs here, so each command is recorded with an empty response. That is safe
/// because stored responses never affect whether a command is applied.
#[derive(Debug)]
pub(crate) struct RequestReplay {
    requests: Requests,
    limits: RequestLimits,
    /// The time of the current entry.
    now: Timestamp,
}

impl RequestReplay {
    /// Starts from the request table of a snapshot.
    pub(crate) fn new(snapshot: &SnapshotHeader, limits: RequestLimits) -> Self {
        Self { requests: snapshot.requests.clone(), limits, now: snapshot.time }
    }

    /// Advances to the next entry, whether or not it contains commands.
    pub(crate) fn begin_entry(&mut self, entry: &LogEntry) {
        if let Some(origin) = entry.origin() {
            self.requests.raise_floor(origin.request_floor);
        }
        if entry.time < self.now {
            self.requests.reset_time(entry.time);
        }
        self.now = entry.time;
    }

    /// Returns what the servers do with the next command of the current entry. If the request table
    /// finds that the command is a retry, or refuses its id, the result is `Retry` or `Refused`.
    /// Otherwise the result is `if_new`, the outcome that the caller has determined for a first
    /// attempt.
    pub(crate) fn decide(&mut self, item: Item<'_>, if_new: CommandOutcome) -> CommandOutcome {
        let Item::Once(request, _) = item else { return if_new };
        match self.requests.answer(request, self.now, self.limits) {
            Some(Ok(_) | Err(NoResponse::Invalid(_) | NoResponse::AlreadyApplied)) => {
                CommandOutcome::Retry
            }
            Some(Err(_)) => CommandOutcome::Refused,
            None => {
                let not_upgraded = NoResponse::NotUpgraded(Vec::new());
                let is_applied = if_new == CommandOutcome::Applied;
                let outcome = if is_applied { Ok(&[][..]) } else { Err(&not_upgraded) };
                self.requests.record(request, outcome, self.now, self.limits);
                if_new
            }
        }
    }
}
