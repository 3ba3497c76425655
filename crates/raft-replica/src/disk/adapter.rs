//! Runs redb on a [`Volume`].
//!
//! # Invariant
//!
//! **Each durable commit is a checkpoint.** A checkpoint stores the position of the last applied entry, and the
//! library's state at that entry, in a dedicated table. All other commits are not durable, so after a crash the
//! database is back at its last checkpoint. The server then applies the later entries from its log again.
//!
//! Checkpoints use redb's *quick repair* option, so opening the database after a crash reads only a few pages.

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

/// The table that describes the checkpoint. Row 0 stores its log position. The following rows store its snapshot
/// header, split into parts of `PART_BYTES`.
const CHECKPOINT: TableDefinition<u64, &[u8]> = TableDefinition::new("raft_replica::checkpoint");

/// The name of the table that stores the request ids of applied commands, so that retries can be detected.
pub(crate) const REQUESTS: &str = "raft_replica::requests";

/// The size of the parts into which a checkpoint's header is split. One part almost fills a page of 64 KiB. If the
/// header were stored as a single value, redb would need one contiguous range of free space for all of it.
const PART_BYTES: usize = 65_000;

/// The size of redb's cache when it reads a view. A small cache is enough, because each page is read only once.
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

    /// Runs a closure in a read transaction, which sees the last commit. Reads and writes do not block each other.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&ReadTransaction) -> R) -> io::Result<R> {
        let ticket = self.readers.enter();
        let transaction = self.redb.begin_read().map_err(|error| self.explain(error))?;
        // Catch a panic so that `leave` always runs. Even a closure that panics may have passed an open table to the
        // application, and `Readers` must track the transaction until that table is dropped.
        let result = catch_unwind(AssertUnwindSafe(|| read(&transaction)));
        self.readers.leave(ticket, transaction);
        Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Begins a write transaction that is not durable. A crash undoes its changes, unless a later checkpoint has made
    /// them durable.
    pub(crate) fn begin(&self) -> io::Result<WriteTransaction> {
        // Fail now if the volume has failed or is closed. If all the pages that redb needs are cached, redb would not
        // access the volume, and so would not notice the failure until the next checkpoint.
        self.file.volume().check_fence()?;
        self.readers.close_unused();
        let mut transaction = self.redb.begin_write().map_err(|error| self.explain(error))?;
        transaction.set_durability(Durability::None).map_err(|error| self.explain(error))?;
        Ok(transaction)
    }

    /// Takes a checkpoint: makes all earlier commits durable, together with the log position and the snapshot header in
    /// `checkpoint`.
    pub(crate) fn checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<SnapshotId> {
        self.file.advance(checkpoint.last, || {
            commit_checkpoint(&self.redb, checkpoint).map_err(|error| self.explain(error))?;
            Ok(self.readers.handle_checkpoint())
        })
    }

    /// Returns whether some read transaction has stayed open across the last two checkpoints. Such a transaction
    /// prevents redb from reusing freed pages, so the file grows.
    pub(crate) fn has_old_reader(&self) -> bool {
        self.readers.has_old_one()
    }

    /// Disconnects this instance of redb from the file, and returns the file. The file is not closed, so a new instance
    /// can open it at its last checkpoint. A read transaction that is still open fails as soon as it needs a page that
    /// is not in redb's cache.
    pub(crate) fn abandon(&self) -> Arc<DatabaseFile> {
        self.access.revoke();
        self.file.forget_earlier_reads();
        Arc::clone(&self.file)
    }

    /// Returns an error if the file or its disk failed.
    pub(crate) fn check_failure(&self) -> io::Result<()> {
        self.file.volume().check_fence()
    }

    /// Converts an error of redb into an I/O error that names the original cause. redb reports an I/O failure only to
    /// the first caller that hits it, so for later callers this function takes the cause from the volume.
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

/// Writes an empty database, with a checkpoint that includes no entry. This closes the volume, so the caller must open
/// the file again to use it.
pub(crate) fn create(volume: &Arc<Volume>) -> io::Result<()> {
    let (backend, _) = Backend::of_volume(Arc::clone(volume));
    let redb = open(backend, VIEW_CACHE_BYTES).map_err(|error| explain(volume, error))?;
    let first = Checkpoint { last: LogId::default(), header: Vec::new() };
    let result = commit_checkpoint(&redb, &first).map_err(|error| explain(volume, error));
    volume.close();
    result
}

/// Packs the rows into fewer pages, and moves those pages to the beginning of the database. This closes the volume, so
/// the caller must open the file again to use it.
///
/// The compaction makes several durable commits. They all contain the same checkpoint, because the rows do not change.
/// Only the final commit enables redb's quick repair, so after an interrupted compaction, opening the database may have
/// to read all of it.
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

/// Reads the checkpoint table of a view. Apart from that table, this reads only a few pages of the database.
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

/// Returns the request ids in a database. Their table is created by the first command that has a request id, so a
/// missing table gives an empty result.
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

/// Opens a view with redb, and runs a closure on the database. If reading from the view fails, this returns the view's
/// error. Any other error or panic means that redb rejected the content, and is reported as an invalid page.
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
