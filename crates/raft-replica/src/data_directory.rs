//! Opens a data directory with the [store](SharedStore) that suits its kind of machine.
//!
//! The module `disk` builds on [`storage`], so the choice is made here, above both.

use std::sync::Arc;

use crate::id::MachineKind;
use crate::storage::names::MemberFiles;
use crate::storage::{
    self, Compacted, Files, Import, Inspection, OpenError, Opened, Owner, SharedStore,
    SnapshotFiles,
};

/// Opens the directory of a server that starts.
pub(crate) fn open<F: Files>(directory: F, owner: &Owner) -> Result<Opened<F>, OpenError> {
    storage::open(directory, owner, new_store)
}

/// Reads the directory of a stopped server without changing it.
pub(crate) fn inspect<F: Files>(directory: F) -> Result<Inspection<F>, OpenError> {
    storage::inspect(directory, new_store)
}

/// Compacts the state in the directory of a stopped server.
pub(crate) fn compact(directory: &impl Files) -> Result<Compacted, OpenError> {
    storage::compact(directory, new_store)
}

/// Begins to fill an empty directory.
pub(crate) fn import<F: Files>(directory: F, owner: &Owner) -> Result<Import<F>, OpenError> {
    Import::begin(directory, owner, new_store)
}

/// Without the feature `redb`, every member gets snapshot files, and that store refuses a database.
fn new_store<F: Files>(files: &MemberFiles<F>, machine: MachineKind) -> SharedStore<F> {
    match machine {
        #[cfg(feature = "redb")]
        MachineKind::OnDisk => crate::disk::new_store(files),
        _ => Arc::new(SnapshotFiles::new(files)),
    }
}
