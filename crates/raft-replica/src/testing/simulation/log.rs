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

/// The log of a failure that no entry caused.
pub(crate) const NO_ENTRIES: &[Step] = &[];

/// An entry of the log. It stays the same when others are removed.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub index: u64,
    /// The time since the start of the log.
    pub elapsed: Duration,
    /// Determines the random fields of its entries.
    pub secret: Secret,
    pub version: u32,
    pub request: Option<Rc<Request>>,
}

/// A command. Its repetitions share it.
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
    /// Returns the entry for a log that begins at `start`. Only its time depends on that.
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

/// Returns the log without each of its halves, then without each quarter, down to single entries.
pub(super) fn reductions(log: &[Step]) -> impl Iterator<Item = Vec<Step>> {
    let sizes = successors(Some(log.len() / 2), |size| Some(size / 2)).take_while(|size| *size > 0);
    sizes.flat_map(move |size| {
        let starts = (0..log.len() - size).step_by(size);
        starts.map(move |start| [&log[..start], &log[start + size..]].concat())
    })
}

/// Gives an entry another command. The version of the cluster rises there if the command requires that.
pub(super) fn replace_request(log: &mut [Step], position: usize, request: Rc<Request>) {
    for step in &mut log[position..] {
        step.version = step.version.max(request.command.version);
    }
    log[position].request = Some(request);
}
