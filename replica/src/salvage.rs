//! Reads the state of a server that cannot run any more.

use std::path::Path;
use std::sync::Arc;

use raft_cluster::Pid;

use crate::applier::Shared;
use crate::engine::jobs::ApplyJob;
use crate::entry::SessionId;
use crate::machine::StateMachine;
use crate::membership::DiskId;
use crate::replica::StartError;
use crate::storage::{Folder, Inspection, Recovered, Snapshots};
use crate::workers::ApplyWorker;

/// The state that [`salvage`] has found.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Salvaged<M> {
    /// The state machine with all commands that the server had.
    pub machine: M,
    /// The index of the last command. Of several servers, take the one with the greatest term, then with the
    /// greatest index.
    pub index: u64,
    /// The term of the last command.
    pub term: u64,
    /// The folder is damaged. The state lacks all commands from the damaged place on.
    pub is_damaged: bool,
}

/// Reads the state from the data folder of a server that does not run, after a majority of the servers was
/// lost for good. Load this state into a new cluster: see `docs/operating-a-replica.md` in the repository.
///
/// `machine` is the state before the first command. The result has all commands that this server had received,
/// even if they were never answered. It lacks answered commands if this server had not received them.
/// The data in the folder stays as it is.
///
/// ```no_run
/// # use raft_replica::{Bytes, Entry, Pid, Snapshot, StateMachine};
/// # #[derive(Default)]
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     fn apply(&mut self, _: &Entry) -> Bytes { Bytes::new() }
/// #     fn snapshot(&self) -> Snapshot { Snapshot::new(|_| Ok(())) }
/// #     fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { Ok(()) }
/// # }
/// let salvaged = raft_replica::salvage(Pid::new(1), "data/1", Counter::default())?;
/// println!("server 1 had entry {}: the counter is {}", salvaged.index, salvaged.machine.0);
/// # Ok::<(), raft_replica::StartError>(())
/// ```
///
/// # Errors
///
/// If the folder is empty, cannot be read, is in use, or belongs to another server. The log cannot be
/// read without an intact file `identity`.
pub fn salvage<M: StateMachine>(
    pid: Pid,
    folder: impl AsRef<Path>,
    machine: M,
) -> Result<Salvaged<M>, StartError> {
    let path = folder.as_ref();
    let error = |source| StartError::Folder { folder: path.to_owned(), source };
    // `Folder::open` would create a folder that is missing.
    path.read_dir().map_err(|source| error(source.into()))?;
    let files = Folder::open(path).map_err(|source| error(source.into()))?;
    let inspection = Inspection::new(files.clone(), pid, DiskId::default());
    let recovered = inspection.map_err(|source| error(source.into()))?.into_recovered();
    let Recovered { disk, start, snapshot, entries, has_lost_entries, .. } = recovered;
    if snapshot.is_none() && entries.is_empty() {
        return Err(error("it has no snapshot and no entries that can be read".into()));
    }
    let snapshot = snapshot.map(|(header, _)| header.at);
    let last = entries.last().map(|entry| entry.at).or(snapshot).unwrap_or_default();
    let shared = Arc::new(Shared::new(machine));
    let own = SessionId { disk, start };
    let mut worker = ApplyWorker::new(Arc::clone(&shared), own, Snapshots::new(files));
    let restore = snapshot.map(ApplyJob::Restore);
    for job in restore.into_iter().chain([ApplyJob::Apply(entries)]) {
        worker.run(job).map_err(|source| error(source.into()))?;
    }
    drop(worker);
    let machine = Arc::into_inner(shared).map(Shared::into_inner);
    let machine = machine.ok_or_else(|| error("the state machine is still in use".into()))?;
    Ok(Salvaged { machine, index: last.index, term: last.term, is_damaged: has_lost_entries })
}
