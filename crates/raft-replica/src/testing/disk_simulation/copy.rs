//! One copy of a machine on disk, with its own simulated disk.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use raft_cluster::Pid;
use redb::{ReadTransaction, WriteTransaction};

use crate::disk::{
    Checkpoint, Checkpoints, Database, DatabaseFile, DiskMachine, OnDisk, new_store,
};
use crate::id::{Index, LogId, MachineKind, MemberId, Term};
use crate::machine::codec;
use crate::secret::Callback;
use crate::storage::{self, Owner, SimulatedDisk};
use crate::testing::simulation::effect::{Effect, Response};
use crate::testing::simulation::failure::{Check, Finding};
use crate::testing::simulation::log::{self, Step};

const CACHE_BYTES: usize = 32 << 20;

pub(super) struct DiskCopy<'a> {
    program: &'a dyn Program,
    disk: SimulatedDisk,
    database: Database,
    /// How many entries of the log were applied to the database.
    applied: usize,
}

impl<'a> DiskCopy<'a> {
    pub(super) fn new(program: &'a dyn Program) -> Self {
        Self::open(program, SimulatedDisk::new(512)).expect("each table is declared once")
    }

    fn open(program: &'a dyn Program, disk: SimulatedDisk) -> io::Result<Self> {
        let owner = Owner {
            pid: Pid::new(1),
            cluster_name: None,
            machine: MachineKind::OnDisk,
            new_member: MemberId(1),
            listed_servers: 1,
        };
        let opened = storage::open(disk.start_process(), &owner, |files, _| new_store(files));
        let opened = opened.expect("the disk works");
        let checkpoints = Checkpoints::of(&opened.snapshots).expect("the machine is on disk");
        let file = checkpoints.open_or_create().expect("the disk works");
        let database = program.open(file)?;
        let applied = opened.recovered.snapshot.map_or(0, |checkpoint| checkpoint.last.index.0);
        Ok(Self { program, disk, database, applied: applied.try_into().expect("the log is short") })
    }

    pub(super) fn applied(&self) -> usize {
        self.applied
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&ReadTransaction) -> R) -> R {
        self.database.read(read).expect("the disk works")
    }

    pub(super) fn rows(&self) -> Result<Vec<String>, Finding> {
        self.read(|tx| self.program.rows(tx)).map_err(failed)
    }

    /// Applies the next entries in one transaction. If an entry fails, `self.applied` is left at that entry's position
    /// in the log.
    pub(super) fn apply(&mut self, steps: &[Step]) -> Result<Vec<Effect>, Finding> {
        let tx = self.database.begin().expect("the disk works");
        let mut effects = Vec::new();
        for step in steps {
            effects.push(self.program.apply(&tx, step)?);
            self.applied += 1;
        }
        // A real server calls `deadline` once more at the end of each transaction, so check that this call works too.
        self.program.deadline(&tx).map_err(failed)?;
        tx.commit().map_err(failed)?;
        Ok(effects)
    }

    pub(super) fn checkpoint(&self) {
        let last = LogId { term: Term(1), index: Index(self.applied as u64) };
        self.database.checkpoint(&Checkpoint { last, header: Vec::new() }).expect("the disk works");
    }

    /// Reopens the database as after a crash, which discards all changes since the last checkpoint.
    pub(super) fn restart(&mut self) {
        *self = Self::open(self.program, self.disk.clone())
            .expect("the tables have their declared types");
    }

    /// Takes a checkpoint, and reopens the database with another version of the program, as an upgrade or a rollback
    /// does.
    pub(super) fn deploy(&mut self, program: &'a dyn Program) -> Result<(), Finding> {
        self.checkpoint();
        *self =
            Self::open(program, self.disk.clone()).map_err(|error| Check::Tables.failed(error))?;
        Ok(())
    }
}

/// A type-erased `DiskMachine`. It lets a `DiskCopy` switch between the old and the new version of a machine, which are
/// different types.
pub(super) trait Program {
    fn version(&self) -> u32;
    fn open(&self, file: Arc<DatabaseFile>) -> io::Result<Database>;
    fn rows(&self, tx: &ReadTransaction) -> Result<Vec<String>, redb::Error>;
    fn deadline(&self, tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error>;
    fn apply(&self, tx: &WriteTransaction, step: &Step) -> Result<Effect, Finding>;
}

impl<D: DiskMachine<Response: Debug>> Program for OnDisk<D> {
    fn version(&self) -> u32 {
        D::VERSION
    }

    fn open(&self, file: Arc<DatabaseFile>) -> io::Result<Database> {
        Self::open(self, file, CACHE_BYTES)
    }

    fn rows(&self, tx: &ReadTransaction) -> Result<Vec<String>, redb::Error> {
        Self::rows(self, tx)
    }

    fn deadline(&self, tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error> {
        D::deadline(tx)
    }

    fn apply(&self, tx: &WriteTransaction, step: &Step) -> Result<Effect, Finding> {
        let entry = step.entry_for(Callback::OnDeadline, log::start());
        let is_due = || Ok(D::deadline(tx).map_err(failed)?.is_some_and(|time| time <= entry.time));
        if is_due()? {
            D::on_deadline(tx, &entry).map_err(failed)?;
            if is_due()? {
                return Err(Check::Deadline.failed(format_args!("{entry:?}")));
            }
        }
        let mut response = None;
        if let Some(request) = &step.request {
            let entry = step.entry_for(Callback::Apply, log::start());
            let command = codec::decode_command(request.bytes());
            let command = command.map_err(|error| Check::RequiredVersion.failed(error))?;
            response = Some(Response::new(&D::apply(tx, command, &entry).map_err(failed)?)?);
        }
        Ok(Effect { response, deadline: D::deadline(tx).map_err(failed)? })
    }
}

fn failed(error: impl Into<redb::Error>) -> Finding {
    Check::Database.failed(error.into())
}
