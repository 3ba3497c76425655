//! Runs redb on a [`Volume`].
//!
//! # Invariant
//!
//! **Each durable commit is a checkpoint.** It stores the position of the last applied entry, and the library's state
//! at that entry, in a table of its own. All other commits are not durable, so a crash takes the database back to a
//! checkpoint. The log contains the entries after that.
//!
//! A checkpoint uses redb's *quick repair*, so an open reads only a few pages.

mod backend;
mod readers;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use redb::{
    CompactionMode, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    TableError, WriteTransaction,
};

use self::backend::{Backend, FirstError, VolumeAccess};
use self::readers::Readers;
use super::file::{Checkpoint, DatabaseFile};
use super::volume::{View, Volume};
use crate::encoding::{decode, encode};
use crate::id::{LogId, SnapshotId};
use crate::storage::RequestRows;
use crate::storage::error::is_shortage;

/// Row 0 stores the position of the checkpoint. The further rows store the parts of its header.
const CHECKPOINT: TableDefinition<u64, &[u8]> = TableDefinition::new("raft_replica::checkpoint");

/// The table in which the applier records the request ids.
pub(crate) const REQUESTS: &str = "raft_replica::requests";

/// A part of the header almost fills a page of 64 KiB. A single value would need contiguous space for all of it.
const PART_BYTES: usize = 65_000;

/// The cache for a view. Its readers visit each page once.
const VIEW_CACHE_BYTES: usize = 4 << 20;

/// The open database of a server.
#[derive(Debug)]
pub(crate) struct Database {
    redb: redb::Database,
    file: Arc<DatabaseFile>,
    access: VolumeAccess,
    readers: Readers,
}

impl Database {
    pub(crate) fn open(file: Arc<DatabaseFile>, cache_bytes: usize) -> io::Result<Self> {
        let (backend, access) = Backend::of_volume(Arc::clone(file.volume()));
        let redb = open(backend, cache_bytes).map_err(|error| explain(file.volume(), error))?;
        file.set_in_use();
        Ok(Self { redb, file, access, readers: Readers::default() })
    }

    pub(crate) fn file(&self) -> &Arc<DatabaseFile> {
        &self.file
    }

    /// Runs a closure on the last commit. It neither waits for a write nor delays one.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&ReadTransaction) -> R) -> io::Result<R> {
        let ticket = self.readers.enter();
        let transaction = self.redb.begin_read().map_err(|error| self.explain(error))?;
        // A table can outlive a closure that panics, too.
        let result = catch_unwind(AssertUnwindSafe(|| read(&transaction)));
        self.readers.leave(ticket, transaction);
        Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Begins a transaction that a crash undoes, unless a checkpoint follows it.
    pub(crate) fn begin(&self) -> io::Result<WriteTransaction> {
        // With a warm cache, redb would not notice the fence until the next checkpoint.
        self.file.volume().check_fence()?;
        self.readers.close_unused();
        let mut transaction = self.redb.begin_write().map_err(|error| self.explain(error))?;
        transaction.set_durability(Durability::None).map_err(|error| self.explain(error))?;
        Ok(transaction)
    }

    /// Makes all commits durable, together with their position and the library's header.
    pub(crate) fn checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<SnapshotId> {
        self.file.advance(checkpoint.last, || {
            commit_checkpoint(&self.redb, checkpoint).map_err(|error| self.explain(error))?;
            Ok(self.readers.handle_checkpoint())
        })
    }

    /// Returns whether a read that began before the previous checkpoint is still open. It keeps pages from being
    /// reused.
    pub(crate) fn has_old_reader(&self) -> bool {
        self.readers.has_old_one()
    }

    /// Gives up the file without closing it, so that it can be opened again at its checkpoint. The open reads fail at the
    /// first page that is not in the cache.
    pub(crate) fn abandon(&self) -> Arc<DatabaseFile> {
        self.access.revoke();
        self.file.forget_earlier_reads();
        Arc::clone(&self.file)
    }

    /// Returns an error if the file or its disk failed.
    pub(crate) fn check_failure(&self) -> io::Result<()> {
        self.file.volume().check_fence()
    }

    /// Returns the original cause of an error, which redb reports to only one of its callers.
    pub(crate) fn explain(&self, error: impl Into<redb::Error>) -> io::Error {
        explain(self.file.volume(), error.into())
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Some(volume) = self.access.revoke() {
            volume.close();
        }
    }
}

fn explain(volume: &Volume, error: redb::Error) -> io::Error {
    match (volume.check_fence(), error) {
        (_, redb::Error::Io(cause)) if is_shortage(&cause) => cause,
        (Err(cause), _) | (Ok(()), redb::Error::Io(cause)) => cause,
        (Ok(()), error) => io::Error::other(error),
    }
}

/// Writes an empty database with a checkpoint before the first entry. Raises the fence of the volume.
pub(crate) fn create(volume: &Arc<Volume>) -> io::Result<()> {
    let (backend, _) = Backend::of_volume(Arc::clone(volume));
    let redb = open(backend, VIEW_CACHE_BYTES).map_err(|error| explain(volume, error))?;
    let first = Checkpoint { last: LogId::default(), header: Vec::new() };
    let result = commit_checkpoint(&redb, &first).map_err(|error| explain(volume, error));
    volume.close();
    result
}

/// Packs the rows into fewer pages, and moves these to the beginning of the database. Raises the fence of the volume.
///
/// The rows do not change, so each commit contains the same checkpoint. Only the last one allows a quick repair.
pub(crate) fn compact(volume: &Arc<Volume>) -> io::Result<()> {
    let (backend, _) = Backend::of_volume(Arc::clone(volume));
    let mut redb = open(backend, VIEW_CACHE_BYTES).map_err(|error| explain(volume, error))?;
    let result = pack_pages(&mut redb).map_err(|error| explain(volume, error));
    volume.close();
    result
}

fn pack_pages(redb: &mut redb::Database) -> Result<(), redb::Error> {
    redb.compact(CompactionMode::Maximum)?;
    let mut transaction = redb.begin_write()?;
    transaction.set_quick_repair(true);
    Ok(transaction.commit()?)
}

/// Returns the checkpoint of a view. This reads only a few pages beside it.
pub(crate) fn read_checkpoint(view: &View) -> io::Result<Checkpoint> {
    examine(view, |redb| {
        let table = redb.begin_read()?.open_table(CHECKPOINT)?;
        let mut last = None;
        let mut header = Vec::new();
        for row in table.iter()? {
            let (number, bytes) = row?;
            match number.value() {
                0 => last = Some(decode(&bytes.value().to_vec().into())),
                _ => header.extend_from_slice(bytes.value()),
            }
        }
        match last {
            Some(Ok(last)) => Ok(Checkpoint { last, header }),
            _ => Err(redb::Error::Corrupted("the checkpoint has no position".into())),
        }
    })
}

/// Returns the request ids in a view.
pub(crate) fn read_request_rows(view: &View) -> io::Result<RequestRows> {
    examine(view, request_rows)
}

/// Returns the request ids in a database. Only the first command with an id creates their table.
pub(crate) fn request_rows(redb: &redb::Database) -> Result<RequestRows, redb::Error> {
    let definition = TableDefinition::<u128, &[u8]>::new(REQUESTS);
    let table = match redb.begin_read()?.open_table(definition) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        result => result?,
    };
    let mut rows = Vec::new();
    for row in table.iter()? {
        let (id, record) = row?;
        rows.push((id.value(), record.value().to_vec()));
    }
    Ok(rows)
}

/// Opens a view with redb, and runs a closure on it. Any failure counts as an invalid page, unless the view itself failed.
fn examine<R>(
    view: &View,
    run: impl FnOnce(&redb::Database) -> Result<R, redb::Error>,
) -> io::Result<R> {
    let first_error = FirstError::default();
    let backend = Backend::of_view(view.clone(), Arc::clone(&first_error));
    // redb may panic on the pages of a forged database.
    let result = catch_unwind(AssertUnwindSafe(|| run(&open(backend, VIEW_CACHE_BYTES)?)));
    if let Some(error) = first_error.lock().take() {
        return Err(error);
    }
    match result {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(_)) | Err(_) => Err(view.invalid_block(0)),
    }
}

fn open(backend: Backend, cache_bytes: usize) -> Result<redb::Database, redb::Error> {
    Ok(redb::Database::builder().set_cache_size(cache_bytes).create_with_backend(backend)?)
}

fn commit_checkpoint(redb: &redb::Database, checkpoint: &Checkpoint) -> Result<(), redb::Error> {
    let mut position = Vec::new();
    encode(&checkpoint.last, &mut position);

    let mut transaction = redb.begin_write()?;
    transaction.set_quick_repair(true);
    transaction.delete_table(CHECKPOINT)?;
    let mut table = transaction.open_table(CHECKPOINT)?;
    table.insert(0, &position[..])?;
    for (number, part) in (1..).zip(checkpoint.header.chunks(PART_BYTES)) {
        table.insert(number, part)?;
    }
    drop(table);
    Ok(transaction.commit()?)
}
