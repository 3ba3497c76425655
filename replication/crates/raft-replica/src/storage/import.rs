//! Fills an empty data directory in one atomic step.
//!
//! # Invariant
//!
//! **The directory counts as empty until the import is complete.** The import first writes and
//! syncs the new member's identity under a temporary name. As long as that file exists, the member
//! counts as unfinished, and its other files are ignored. The last step of the import renames the
//! file to `identity`.

use std::collections::BTreeSet;
use std::io;

use super::error::{OpenError, if_found};
use super::files::Files;
use super::identity::{IDENTITY, Identity};
use super::log::notes;
use super::log::wal::Wal;
use super::names::{self, MemberFiles, Name};
use super::open::{Owner, create_member, remove_unfinished, write_cluster_name};
use super::recovery::Found;
use super::snapshots::SnapshotStore;
use crate::id::MemberId;

/// A freshly formatted volume contains this subdirectory, so a data directory that contains nothing
/// else counts as empty.
const LOST_AND_FOUND: &str = "lost+found";

/// The files of a new member that is being imported, for example from a backup. The member owns the
/// directory only after `commit`. If the process crashes before that, the directory still counts as
/// empty.
#[derive(Debug)]
pub(crate) struct Import<F: Files> {
    pub wal: Wal<F>,
    pub snapshots: SnapshotStore<F>,
    unfinished: Unfinished<F>,
}

/// A guard that cleans up after a failed import. Dropping the guard removes the new member's files,
/// unless the import was committed.
#[derive(Debug)]
struct Unfinished<F: Files> {
    files: MemberFiles<F>,
}

impl<F: Files> Import<F> {
    pub(crate) fn begin(directory: F, owner: &Owner) -> Result<Self, OpenError> {
        let abandoned = unfinished_members(&directory)?;
        let is_ignored = |name: &str| {
            name == LOST_AND_FOUND
                || Name::parse(name).is_some_and(|(id, _)| abandoned.contains(&id))
        };
        if let Some(name) = directory.list()?.iter().find(|name| !is_ignored(name)) {
            return Err(OpenError::NotEmpty(directory.path(name)));
        }
        for member in abandoned {
            remove_unfinished(&MemberFiles::new(&directory, member))?;
        }
        let member = owner.new_member;
        let identity =
            Identity { pid: owner.pid, member, is_join_only: true, former: BTreeSet::new() };
        let unfinished = Unfinished { files: MemberFiles { directory, member } };
        let files = &unfinished.files;
        create_member(files, &identity)?;
        write_cluster_name(files, owner)?;
        let snapshots = SnapshotStore::new(files);
        let found = Found::read_all(files)?;
        let wal = Wal::open(files.clone(), &found)?;
        Ok(Self { wal, snapshots, unfinished })
    }

    /// Completes the import, by atomically making the imported member the directory's current
    /// member.
    pub(crate) fn commit(self) -> io::Result<()> {
        let files = &self.unfinished.files;
        // Record in the notes file that the last batch was synced. Otherwise, if corruption later
        // turned the batch into zeros, recovery would mistake it for a write that never completed,
        // and silently drop it.
        let note = self.wal.shared().progress.lock().note;
        notes::create(files, note)?;
        let new = Name::NewIdentity.of(files.member);
        if let Err(error) = files.directory.rename(&new, IDENTITY) {
            // `rename` also syncs the directory, so the file may have its new name despite the
            // error. Rename it back, so that a failed import always leaves the member unfinished.
            if_found(files.directory.rename(IDENTITY, &new))?;
            return Err(error);
        }
        Ok(())
    }
}

impl<F: Files> Drop for Unfinished<F> {
    fn drop(&mut self) {
        // If this fails, the next start or import removes the files.
        if self.files.open(Name::NewIdentity).is_ok() {
            let _ = remove_unfinished(&self.files);
        }
    }
}

fn unfinished_members(directory: &impl Files) -> io::Result<Vec<MemberId>> {
    let names = names::list(directory)?.into_iter();
    Ok(names.filter_map(|(id, name)| (name == Name::NewIdentity).then_some(id)).collect())
}
