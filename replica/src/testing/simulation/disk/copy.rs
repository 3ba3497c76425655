//! One copy of a machine on disk, with its own simulated disk.

use std::fmt::Debug;

use raft_cluster::Pid;
use redb::{ReadTransaction, WriteTransaction};

use crate::id::{Index, LogId, MachineKind, MemberId, Term};
use crate::machine::{DiskMachine, Entry, OnDisk, codec};
use crate::storage::{self, Checkpoint, Database, Owner, SimulatedDisk};
use crate::testing::simulation::effect::{Effect, Response};
use crate::testing::simulation::failure::{Check, Finding};
use crate::testing::simulation::log::{self, Step};

pub(super) struct DiskCopy<'a, D> {
    machine: &'a OnDisk<D>,
    disk: SimulatedDisk,
    database: Database,
    /// How many entries of the log the database has.
    applied: usize,
}

impl<'a, D: DiskMachine<Response: Debug>> DiskCopy<'a, D> {
    pub(super) fn new(machine: &'a OnDisk<D>) -> Self {
        Self::open(machine, SimulatedDisk::new(512))
    }

    fn open(machine: &'a OnDisk<D>, disk: SimulatedDisk) -> Self {
        let owner = Owner {
            pid: Pid::new(1),
            cluster_name: None,
            machine: MachineKind::OnDisk,
            new_member: MemberId(1),
            listed_servers: 1,
        };
        let opened = storage::open(disk.start_process(), &owner).expect("the disk works");
        let checkpoints = opened.snapshots.checkpoints().expect("the machine is on disk");
        let file = checkpoints.open_or_create().expect("the disk works");
        let database = machine.open(file).expect("the tables have their declared types");
        let applied = opened.recovered.snapshot.map_or(0, |checkpoint| checkpoint.last.index.0);
        Self { machine, disk, database, applied: applied.try_into().expect("the log is short") }
    }

    pub(super) fn applied(&self) -> usize {
        self.applied
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&ReadTransaction) -> R) -> R {
        self.database.read(read).expect("the disk works")
    }

    pub(super) fn rows(&self) -> Result<Vec<String>, Finding> {
        self.read(|tx| self.machine.rows(tx)).map_err(failed)
    }

    /// Applies the next entries in one transaction.
    pub(super) fn apply(&mut self, steps: &[Step]) -> Result<Vec<Effect>, Finding> {
        let tx = self.database.begin().expect("the disk works");
        let mut effects = Vec::new();
        for step in steps {
            effects.push(Self::apply_step(&tx, step)?);
        }
        // A server asks once more at the end of each transaction.
        D::deadline(&tx).map_err(failed)?;
        tx.commit().map_err(failed)?;
        self.applied += steps.len();
        Ok(effects)
    }

    fn apply_step(tx: &WriteTransaction, step: &Step) -> Result<Effect, Finding> {
        let entry = step.entry(log::start());
        let is_due = || Ok(D::deadline(tx).map_err(failed)?.is_some_and(|time| time <= entry.time));
        if is_due()? {
            D::on_deadline(tx, &Entry { seed: !entry.seed, ..entry }).map_err(failed)?;
            if is_due()? {
                return Err(Check::Deadline.failed(format_args!("{entry:?}")));
            }
        }
        let mut response = None;
        if let Some(command) = step.request.as_ref().and_then(|it| it.command.commands().next()) {
            let command = codec::decode_command(command);
            let command = command.map_err(|error| Check::RequiredVersion.failed(error))?;
            response = Some(Response::new(&D::apply(tx, command, &entry).map_err(failed)?)?);
        }
        Ok(Effect { response, deadline: D::deadline(tx).map_err(failed)? })
    }

    pub(super) fn checkpoint(&self) {
        let last = LogId { term: Term(1), index: Index(self.applied as u64) };
        self.database.checkpoint(&Checkpoint { last, header: Vec::new() }).expect("the disk works");
    }

    /// Returns to the last checkpoint.
    pub(super) fn restart(&mut self) {
        *self = Self::open(self.machine, self.disk.clone());
    }
}

fn failed(error: impl Into<redb::Error>) -> Finding {
    Check::Database.failed(error.into())
}
