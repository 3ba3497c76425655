//! The results of a batch of commands.

use std::ops::Range;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

/// The memory that an outcome takes apart from its response, in bytes.
const OVERHEAD: usize = 40;

/// The encoded response to a command, or the reason why there is none.
pub(crate) type Outcome<'a> = Result<&'a [u8], &'a NoResponse>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NoResponse {
    /// The command was applied, but its response cannot be encoded.
    Invalid(String),
    /// The outcome was dropped, because the stored responses would have exceeded their size limit.
    Lost,
    /// The command was not applied, since these servers run an older version.
    NotUpgraded(Vec<Pid>),
    /// The request id was already used for a different command.
    Reused,
    /// The request id is so old that the request table may have evicted it, so the servers cannot
    /// tell whether its command was already applied.
    Expired,
    /// The timestamp in the request id is too far ahead of the time of its entry.
    WrongClock,
    /// An earlier attempt with this request id was applied, but the request table has dropped its
    /// response since.
    AlreadyApplied,
}

/// The outcomes of the commands of a batch, in order. Asking for a position that has no outcome
/// returns `NoResponse::Lost`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcomes {
    ranges: Vec<Result<Range<usize>, NoResponse>>,
    responses: Vec<u8>,
    /// The `Entry::index` of the first command. It is used only for logging, so snapshots leave it
    /// out.
    #[serde(skip)]
    pub(super) first_index: Option<u64>,
}

impl Outcomes {
    pub(super) fn with_capacity(count: u16) -> Self {
        Self { ranges: Vec::with_capacity(count.into()), ..Self::default() }
    }

    /// Adds the next outcome. If the response would make the batch's outcomes exceed `max_bytes`,
    /// it is recorded as lost instead.
    #[inline]
    pub(super) fn push(&mut self, outcome: Result<&[u8], NoResponse>, max_bytes: usize) {
        let available_bytes = max_bytes.saturating_sub(OVERHEAD * self.ranges.capacity());
        let start = self.responses.len();
        let range = match outcome {
            Ok(response) if start + response.len() > available_bytes => Err(NoResponse::Lost),
            Ok(response) => {
                self.responses.extend_from_slice(response);
                Ok(start..self.responses.len())
            }
            Err(cause) => Err(cause),
        };
        self.ranges.push(range);
    }

    #[inline]
    pub(crate) fn get(&self, position: usize) -> Outcome<'_> {
        let range = self.ranges.get(position).ok_or(&NoResponse::Lost)?.as_ref()?;
        self.responses.get(range.clone()).ok_or(&NoResponse::Lost)
    }

    /// Returns the `Entry::index` of the command at `position` in the batch. Returns `None` if the
    /// outcomes were loaded from a snapshot, which does not store the index.
    pub(crate) fn index(&self, position: usize) -> Option<u64> {
        self.first_index?.checked_add(position as u64)
    }

    pub(super) fn count(&self) -> usize {
        self.ranges.len()
    }

    /// Returns about how many bytes the outcomes take.
    pub(super) fn size(&self) -> usize {
        OVERHEAD * self.ranges.len() + self.responses.len()
    }
}
