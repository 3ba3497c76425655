//! State machines whose state is in a database.

mod stored_map;
mod table;

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use redb::{
    Key, MultimapTableDefinition, ReadTransaction, TableDefinition, Value, WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::stored_map::StoredMap;
use self::table::Table;
use super::adapter::{Database, REQUESTS};
use super::checkpoints::{Checkpoints, FrozenCheckpoint};
use super::file::{Checkpoint, DatabaseFile};
use crate::id::MachineKind;
use crate::machine::codec::fields::{StateChecksums, part_name};
use crate::machine::excerpt::TextExcerpt;
use crate::machine::host::{Change, EncodedResponse, StateWriter, apply_encoded};
use crate::machine::requests::StoredRequests;
use crate::machine::shared::Inside;
use crate::machine::{
    Captured, DynMachine, Entry, Host, Machine, MachineError, SnapshotHeader, Unreadable,
};
use crate::storage::{Files, SharedStore, SnapshotContent};

/// The ratio of the reserved disk space to the size of redb's cache. The cache must be much smaller than the reserve,
/// because it holds changed pages that have not been written yet. The measured free space does not account for those
/// pages, and the next checkpoint writes them all at once.
const RESERVE_PER_CACHE: u64 = 8;

/// A state machine whose state is in a database on disk, and may therefore be larger than memory.
///
/// The library owns the [`redb`] database. It commits your changes together with their position in the log, so each command
/// takes effect exactly once, even if the server crashes. [`writing/on-disk.md`] in the book compares this with a
/// state in memory.
///
/// **This is experimental.** A later release may be unable to read the data directories and backups of such a machine. It
/// then refuses them, and changes nothing.
///
/// ```no_run
/// use raft_replica::redb::{self, ReadableTable, TableDefinition, WriteTransaction};
/// use raft_replica::{Config, DiskMachine, Entry, OnDisk, Pid, Replica};
///
/// const NAMES: TableDefinition<u64, &str> = TableDefinition::new("names");
///
/// struct Names;
///
/// impl DiskMachine for Names {
///     type Command = String;
///     type Response = u64;
///
///     fn apply(tx: &WriteTransaction, name: String, entry: &Entry) -> Result<u64, redb::Error> {
///         let mut names = tx.open_table(NAMES)?;
///         names.insert(entry.index, name.as_str())?;
///         Ok(entry.index)
///     }
/// }
///
/// let config = Config::load("config.json")?;
/// let machine = OnDisk::<Names>::new().table(NAMES);
/// let replica = Replica::start(&config, Pid::new(1), "data/1", machine)?;
///
/// let id = replica.propose(&"Ada".to_owned())?;
/// let name = replica.read(|tx| -> Result<_, redb::Error> {
///     let names = tx.open_table(NAMES)?;
///     let name = names.get(id)?;
///     Ok(name.map(|name| name.value().to_owned()))
/// })??;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Commands and responses are [encoded](crate::StateMachine#encoding) as for a machine in memory.
///
#[doc = concat!("[`writing/on-disk.md`]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/writing/on-disk.md")]
pub trait DiskMachine: 'static {
    /// A change of the state, usually an enum. Its encoding may take up to 8 MiB.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. The servers compare it, as for a [machine in memory](crate::StateMachine::Response).
    type Response: Serialize + DeserializeOwned;

    /// The version of this program. Raise it when you add a command or a field. See
    /// [`required_version`](Self::required_version).
    const VERSION: u32 = 0;

    /// Applies a committed command. The server that proposed it gets the response.
    ///
    /// This must be deterministic: the result may depend only on the rows, the command and the entry. Several commands
    /// share a transaction, and each server groups them differently, so keep no state outside the database, and never
    /// use its statistics or savepoints.
    ///
    /// Do not touch the tables whose names begin with `raft_replica::`, which `list_tables` also returns. If you delete
    /// them, retries of earlier requests get [`Expired`](crate::ProposeError::Expired) instead of their response.
    ///
    /// Each changed page takes extra disk space until the next checkpoint, and a checkpoint can only be taken between
    /// two commands. One command should therefore change at most 64 MiB. Split a migration or a mass deletion into
    /// several commands.
    ///
    /// The writes of a single command cannot be rolled back, because its transaction is shared. To reject a command,
    /// validate it before you write anything, and respond with an error of your own.
    ///
    /// # Errors
    ///
    /// Return every error that the database reports. An error stops the server, as a panic does. After a restart, the
    /// server continues from its last checkpoint.
    fn apply(
        tx: &WriteTransaction,
        command: Self::Command,
        entry: &Entry,
    ) -> Result<Self::Response, redb::Error>;

    /// Returns the first [`VERSION`](Self::VERSION) that knows this command, as
    /// [`StateMachine::required_version`](crate::StateMachine::required_version) does.
    fn required_version(_command: &Self::Command) -> u32 {
        0
    }

    /// Returns whether a command deletes rows. Such a command is still accepted while other commands fail with
    /// [`NoSpace`](crate::ProposeError::NoSpace), as for a [machine in memory](crate::StateMachine::frees_space).
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Returns the earliest time at which [`on_deadline`](Self::on_deadline) must run, such as the end of a lease.
    ///
    /// The server calls this before each entry, so it must be quick: return the first key of a table. It must change nothing,
    /// since the servers call it at different moments.
    ///
    /// # Errors
    ///
    /// As for [`apply`](Self::apply).
    fn deadline(_tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error> {
        Ok(None)
    }

    /// Handles everything that is due at `entry.time`, as
    /// [`StateMachine::on_deadline`](crate::StateMachine::on_deadline) does.
    ///
    /// # Errors
    ///
    /// As for [`apply`](Self::apply).
    fn on_deadline(_tx: &WriteTransaction, _entry: &Entry) -> Result<(), redb::Error> {
        Ok(())
    }
}

/// A [`DiskMachine`], with the tables of its database. Pass it to [`Replica::start`](crate::Replica::start).
///
/// The closures of [`read`](crate::Replica::read) and [`wait_for`](crate::Replica::wait_for) get a [`ReadTransaction`],
/// and run concurrently with `apply`. Do not keep any of the transaction's tables after the closure returns, because
/// the database file grows for as long as a transaction is open. If a long read is about to fill up the disk in this
/// way, the server aborts all reads in progress, even short ones. Their tables then return errors.
#[must_use = "pass it to `Replica::start`"]
pub struct OnDisk<D> {
    tables: Vec<Arc<dyn Table>>,
    machine: PhantomData<fn() -> D>,
}

impl<D: DiskMachine> OnDisk<D> {
    /// Creates a machine without any declared tables. The database of a new server starts empty.
    pub fn new() -> Self {
        Self { tables: Vec::new(), machine: PhantomData }
    }

    /// Declares a table, which the server creates if it is missing. Reads of an undeclared table fail with
    /// `TableDoesNotExist` until a command has opened it.
    ///
    /// The server does not start if the table exists with other types. A command must not delete a declared table. Each
    /// server would create the table again at its next start, so the servers' states would differ.
    pub fn table<K, V>(mut self, table: TableDefinition<'static, K, V>) -> Self
    where
        K: Key + Send + Sync + 'static,
        V: Value + Send + Sync + 'static,
    {
        self.tables.push(Arc::new(table));
        self
    }

    /// Declares a multimap table, as [`table`](Self::table) does.
    pub fn multimap_table<K, V>(mut self, table: MultimapTableDefinition<'static, K, V>) -> Self
    where
        K: Key + Send + Sync + 'static,
        V: Key + Send + Sync + 'static,
    {
        self.tables.push(Arc::new(table));
        self
    }

    #[cfg(feature = "testing")]
    pub(crate) fn open(&self, file: Arc<DatabaseFile>, cache_bytes: usize) -> io::Result<Database> {
        open(file, &self.tables, cache_bytes)
    }

    /// Returns a line for each row of the declared tables.
    #[cfg(feature = "testing")]
    pub(crate) fn rows(&self, tx: &ReadTransaction) -> Result<Vec<String>, redb::Error> {
        let mut rows = Vec::new();
        for table in &self.tables {
            table.describe(tx, &mut rows)?;
        }
        Ok(rows)
    }
}

/// Opens a database, and creates the declared tables.
fn open(
    file: Arc<DatabaseFile>,
    tables: &[Arc<dyn Table>],
    cache_bytes: usize,
) -> io::Result<Database> {
    let database = Database::open(file, cache_bytes)?;
    let transaction = database.begin()?;
    for table in tables {
        table.create(&transaction).map_err(|error| database.explain(error))?;
    }
    transaction.commit().map_err(|error| database.explain(error))?;
    Ok(database)
}

impl<D: DiskMachine> Default for OnDisk<D> {
    fn default() -> Self {
        Self::new()
    }
}

impl<D> Clone for OnDisk<D> {
    fn clone(&self) -> Self {
        Self { tables: self.tables.clone(), machine: PhantomData }
    }
}

impl<D> fmt::Debug for OnDisk<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDisk").finish_non_exhaustive()
    }
}

impl<D: DiskMachine> Machine for OnDisk<D> {
    type Command = D::Command;
    type Response = D::Response;
    type View = ReadTransaction;
    type Host = SharedDatabase;
}

/// The database of a running server.
pub struct SharedDatabase {
    tables: Vec<Arc<dyn Table>>,
    cache_bytes: usize,
    methods: Methods,
    /// The open database. It is replaced when the server installs a checkpoint from the leader. A read that is in
    /// progress at that time continues on the old database.
    current: RwLock<Arc<Database>>,
}

/// The methods of a [`DiskMachine`] as function pointers, so that `SharedDatabase` need not be generic. `apply` takes
/// an encoded command and returns an encoded response.
struct Methods {
    version: u32,
    apply: EncodedApply,
    deadline: fn(&WriteTransaction) -> Result<Option<SystemTime>, redb::Error>,
    on_deadline: fn(&WriteTransaction, &Entry) -> Result<(), redb::Error>,
}

type EncodedApply = for<'a> fn(
    &DiskWriter<'_>,
    &[u8],
    &Entry,
    &'a mut Vec<u8>,
) -> Result<EncodedResponse<'a>, MachineError>;

impl SharedDatabase {
    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.current.read())
    }

    /// Classifies an error that the application's `method` returned, as either a disk failure or the application's own
    /// error. This checks whether the database has failed. The variant of `error` is no reliable sign, because an
    /// application may wrap its own errors in any variant.
    fn blame(&self, method: &'static str, index: u64, error: &redb::Error) -> MachineError {
        match self.database().check_failure() {
            Ok(()) => MachineError::Returned { method, index, cause: TextExcerpt::of_text(error) },
            Err(cause) => MachineError::Database(cause),
        }
    }
}

impl<D: DiskMachine> Host<OnDisk<D>> for SharedDatabase {
    const KIND: MachineKind = MachineKind::OnDisk;
    const VERSION: u32 = D::VERSION;

    fn required_version(command: &D::Command) -> u32 {
        D::required_version(command)
    }

    fn frees_space(command: &D::Command) -> bool {
        D::frees_space(command)
    }

    fn open(
        OnDisk { tables, .. }: OnDisk<D>,
        snapshots: &SharedStore<impl Files>,
        reserve_bytes: u64,
    ) -> io::Result<Self> {
        let checkpoints = Checkpoints::of(snapshots).ok_or(io::ErrorKind::Unsupported)?;
        let cache_bytes =
            usize::try_from(reserve_bytes / RESERVE_PER_CACHE).map_err(io::Error::other)?;
        let database = open(checkpoints.open_or_create()?, &tables, cache_bytes)?;
        let methods = Methods {
            version: D::VERSION,
            apply: |writer, command, entry, buffer| {
                apply_encoded(command, entry, buffer, |command| {
                    let result = D::apply(writer.tx, command, entry);
                    result.map_err(|error| writer.shared.blame("apply", entry.index, &error))
                })
            },
            deadline: D::deadline,
            on_deadline: D::on_deadline,
        };
        Ok(Self { tables, cache_bytes, methods, current: RwLock::new(Arc::new(database)) })
    }

    fn read<R>(
        &self,
        _: Duration,
        read: impl FnOnce(&ReadTransaction) -> R,
    ) -> Result<R, Unreadable> {
        let _inside = Inside::enter();
        // Hold the lock until the transaction has begun. Otherwise `end_reads` could disconnect this instance of redb
        // from the file before the read starts.
        let current = self.current.read();
        let database = Arc::clone(&current);
        let result = database.read(|transaction| {
            drop(current);
            read(transaction)
        });
        // redb refuses to begin a read only after it has panicked internally, and such a panic has already stopped the
        // server.
        result.map_err(|_| Unreadable::Poisoned)
    }
}

impl DynMachine for SharedDatabase {
    fn version(&self) -> u32 {
        self.methods.version
    }

    fn write(&self, change: &mut Change<'_>) -> Result<(), MachineError> {
        let _inside = Inside::enter();
        let tx = self.database().begin().map_err(MachineError::Database)?;
        change(&mut DiskWriter { shared: self, tx: &tx })?;
        tx.commit().map_err(|error| MachineError::Database(self.database().explain(error)))
    }

    fn changed_bytes(&self) -> u64 {
        self.current.read().file().changed_bytes()
    }

    fn capture(&self, header: &SnapshotHeader) -> Result<Captured, MachineError> {
        let database = self.database();
        let checkpoint = Checkpoint { last: header.last, header: header.encode() };
        let id = database.checkpoint(&checkpoint).map_err(MachineError::Database)?;
        Ok(Captured::Checkpoint { id, has_old_reader: database.has_old_reader() })
    }

    /// Ends the open read transactions. redb cannot abort a transaction, so this disconnects the current instance of
    /// redb from the file and opens a new instance. New reads block until the new instance is ready.
    fn end_reads(&self) -> Result<(), MachineError> {
        let mut current = self.current.write();
        let database = open(current.abandon(), &self.tables, self.cache_bytes);
        *current = Arc::new(database.map_err(MachineError::Database)?);
        Ok(())
    }

    fn load(&self, content: SnapshotContent) -> Result<(), MachineError> {
        let Some(file) = FrozenCheckpoint::into_database(content) else {
            return Err(MachineError::LoadSnapshot(io::ErrorKind::Unsupported.into()));
        };
        // At startup, the server loads the checkpoint of the database that is already open. Only a different file needs
        // to be opened.
        if !Arc::ptr_eq(self.database().file(), &file) {
            let database =
                open(file, &self.tables, self.cache_bytes).map_err(MachineError::Database)?;
            let old = std::mem::replace(&mut *self.current.write(), Arc::new(database));
            // Dropping the old database can take a while, so do it after the lock has been released.
            drop(old);
        }
        Ok(())
    }

    fn checksums(&self) -> io::Result<StateChecksums> {
        let database = self.database();
        let checksums = database.read(|tx| -> Result<_, redb::Error> {
            let mut checksums = StateChecksums::new();
            for table in &self.tables {
                checksums.insert(part_name(table.table_name()), table.checksum(tx)?);
            }
            Ok(checksums)
        })?;
        checksums.map_err(|error| database.explain(error))
    }
}

impl fmt::Debug for SharedDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedDatabase").finish_non_exhaustive()
    }
}

struct DiskWriter<'a> {
    shared: &'a SharedDatabase,
    tx: &'a WriteTransaction,
}

impl StateWriter for DiskWriter<'_> {
    fn apply<'a>(
        &mut self,
        command: &[u8],
        entry: &Entry,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError> {
        (self.shared.methods.apply)(self, command, entry, buffer)
    }

    fn deadline(&self, last_change: u64) -> Result<Option<SystemTime>, MachineError> {
        let result = (self.shared.methods.deadline)(self.tx);
        result.map_err(|error| self.shared.blame("deadline", last_change, &error))
    }

    fn on_deadline(&mut self, entry: &Entry) -> Result<(), MachineError> {
        let result = (self.shared.methods.on_deadline)(self.tx, entry);
        result.map_err(|error| self.shared.blame("on_deadline", entry.index, &error))
    }

    fn stored_requests(&self) -> Result<Option<StoredRequests<'_>>, MachineError> {
        let open = |name| StoredMap::open(self.shared.database(), self.tx, name);
        let records = Box::new(open(REQUESTS)?);
        let responses = Box::new(open("raft_replica::responses")?);
        Ok(Some(StoredRequests { records, responses }))
    }
}
