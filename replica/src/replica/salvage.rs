//! Reads the state of a server that cannot run any more.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use raft_cluster::Pid;

use crate::id::SessionId;
use crate::machine::{Applier, SharedMachine, StateMachine, StoredSnapshot};
use crate::replica::StartError;
use crate::storage::{self, Directory, Inspection};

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
    /// The directory is damaged. The state lacks all commands from the damaged place on.
    pub is_damaged: bool,
}

/// Reads the state from the data directory of a server that does not run, after a majority of the servers was
/// lost for good. Load this state into a new cluster: see `docs/operating-a-replica.md` in the repository.
///
/// `machine` is the state before the first command. The result has all commands that this server had received,
/// even if they were never answered. It lacks answered commands if this server had not received them.
/// The data in the directory stays as it is.
///
/// ```no_run
/// # use raft_replica::{Entry, Pid, StateMachine};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = ();
/// #     type Response = ();
/// #     fn apply(&mut self, (): (), _: &Entry) {}
/// # }
/// let salvaged = raft_replica::salvage(Pid::new(1), "data/1", Counter::default())?;
/// println!("server 1 had entry {}: the counter is {}", salvaged.index, salvaged.machine.0);
/// # Ok::<(), raft_replica::StartError>(())
/// ```
///
/// # Errors
///
/// If the directory is empty, cannot be read, is in use, or belongs to another server.
pub fn salvage<M: StateMachine>(
    pid: Pid,
    directory: impl AsRef<Path>,
    machine: M,
) -> Result<Salvaged<M>, StartError> {
    let directory = directory.as_ref().to_owned();
    replay(pid, &directory, machine).map_err(|source| StartError::Directory { directory, source })
}

fn replay<M: StateMachine>(
    pid: Pid,
    directory: &Path,
    machine: M,
) -> Result<Salvaged<M>, Box<dyn Error + Send + Sync>> {
    let Inspection { pid: owner, recovered, snapshots } =
        storage::inspect(Directory::open_read_only(directory)?)?;
    if let Some(owner) = owner.filter(|owner| *owner != pid) {
        return Err(format!("it belongs to server {owner}").into());
    }
    let last =
        recovered.entries.last().map(|entry| entry.id).or(recovered.snapshot.map(|id| id.last));
    let last = last.ok_or("it has no snapshot and no entries that can be read")?;
    let machine = Arc::new(SharedMachine::new(machine));
    let mut applier =
        Applier::new(Arc::clone(&machine), SessionId { member: recovered.member, nonce: 0 }, 0);
    if let Some(id) = recovered.snapshot {
        applier.restore(StoredSnapshot::open(&snapshots, id)?)?;
    }
    applier.apply(&recovered.entries)?;
    drop(applier);
    let machine = Arc::into_inner(machine).ok_or("the state machine is still in use")?.into_inner();
    Ok(Salvaged {
        machine,
        index: last.index,
        term: last.term,
        is_damaged: recovered.damage.is_some(),
    })
}
