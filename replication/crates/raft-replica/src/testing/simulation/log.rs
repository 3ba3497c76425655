//! The entries of a simulated log, and the ways to reduce such a log.

use std::fmt;
use std::iter::successors;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use crate::entry::CommandBatch;
use crate::id::Index;
use crate::machine::Entry;
use crate::secret::{Callback, RandomFields, Secret};
use crate::testing::server::EPOCH;
use crate::timestamp::Timestamp;

/// An empty log, for reporting a failure that was not caused by applying an entry.
pub(crate) const NO_ENTRIES: &[Step] = &[];

/// An entry of a simulated log. It stores its own index, time and randomness, so that it stays the
/// same when shrinking removes other entries.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub index: u64,
    /// The time since the start of the log.
    pub elapsed: Duration,
    /// The secret from which `Entry::seed` and `Entry::tag` are derived for this step.
    pub secret: Secret,
    pub version: u32,
    pub request: Option<Rc<Request>>,
}

/// An encoded command. If a simulated client repeats the command, several steps share the same
/// `Request`.
#[derive(Debug)]
pub(crate) struct Request {
    pub id: usize,
    pub command: CommandBatch,
    pub text: String,
    pub may_repeat: bool,
}

impl Request {
    /// Returns the encoded command.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.command.commands().next().expect("a batch has a command")
    }
}

impl Step {
    /// Returns the `Entry` that the state machine's `callback` receives for this step, in a log
    /// that begins at `start`. `start` affects only `Entry::time`, not the random fields.
    pub(crate) fn entry_for(&self, callback: Callback, start: SystemTime) -> Entry {
        let RandomFields { seed, tag } =
            self.secret.derive(callback, Index(self.index), Timestamp(0));
        Entry { index: self.index, time: start + self.elapsed, seed, tag, version: self.version }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.request.as_ref().map_or("(time passes)", |request| &request.text);
        write!(f, "{:11.3}s  {text}", self.elapsed.as_secs_f64())
    }
}

/// Returns the time at which each log begins.
pub(crate) fn start() -> SystemTime {
    SystemTime::UNIX_EPOCH + EPOCH
}

/// Returns the version of the cluster at the end of a log.
pub(crate) fn final_version(log: &[Step]) -> u32 {
    log.last().map_or(0, |step| step.version)
}

/// Returns shorter versions of a log, for shrinking. Each version leaves out one run of consecutive
/// entries: first runs of half the log, then of a quarter, and so on down to single entries. The
/// last entry is always kept.
pub(super) fn reductions(log: &[Step]) -> impl Iterator<Item = Vec<Step>> {
    let sizes = successors(Some(log.len() / 2), |size| Some(size / 2)).take_while(|size| *size > 0);
    sizes.flat_map(move |size| {
        let starts = (0..log.len() - size).step_by(size);
        starts.map(move |start| [&log[..start], &log[start + size..]].concat())
    })
}

/// Replaces the command of the entry at `position`. If the new command requires a higher cluster
/// version, this also raises the version of that entry and of all later ones.
pub(super) fn replace_request(log: &mut [Step], position: usize, request: Rc<Request>) {
    for step in &mut log[position..] {
        step.version = step.version.max(request.command.version);
    }
    log[position].request = Some(request);
}
