//! Records how each process has ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::Pid;
use crate::report::Loss;
use crate::sim::id::ProcessId;
use crate::threads::ending::Ending;

/// What the checks need to know about the ends of all processes.
#[derive(Default)]
pub(crate) struct Endings {
    /// The processes that may say that they have finished.
    pub(crate) finished: BTreeSet<ProcessId>,
    /// The processes that may say that they have stopped, or have removed a peer.
    pub(crate) stopped: BTreeSet<ProcessId>,
    /// How many ordinary messages have returned to each process.
    pub(crate) returned: BTreeMap<ProcessId, u64>,
    pub(crate) ended: BTreeMap<ProcessId, Ended>,
    /// The processes that were killed, and whether their inboxes were open.
    pub(crate) crashes: BTreeMap<ProcessId, bool>,
    /// Each goodbye that has arrived: its sender, and its receiver.
    pub(crate) goodbyes: BTreeSet<(ProcessId, ProcessId)>,
}

/// A process whose server has ended in order.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) pid: Pid,
    pub(crate) ending: Ending,
    pub(crate) losses: Vec<Loss>,
    /// Whether each peer has acknowledged the goodbye, or had closed its inbox.
    pub(crate) has_all_goodbyes: bool,
    /// The last process of each peer that it knew.
    pub(crate) receivers: BTreeMap<Pid, ProcessId>,
}

impl Endings {
    /// Records the goodbye of a process, and checks what it says.
    pub(crate) fn note_goodbye(&mut self, process: ProcessId, to: ProcessId, finished: bool) {
        self.goodbyes.insert((process, to));
        let senders = if finished { &self.finished } else { &self.stopped };
        assert!(senders.contains(&process), "{process} says goodbye with finished = {finished}");
    }
}

/// Returns whether a loss says that messages from this peer may be missing.
pub(crate) fn names(loss: &Loss, pid: Pid) -> bool {
    matches!(*loss, Loss::PeerCrashed { peer } | Loss::PeerLost { peer } if peer == pid)
}
