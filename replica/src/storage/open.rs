//! Opens a data folder.

use std::io;
use std::sync::Arc;

use raft_cluster::{Config, Pid};

use super::Storage;
use super::error::{Damage, OpenError, WriteError};
use super::files::{File, Files, UNFINISHED};
use super::identity::Identity;
use super::recovery::FoundLog;
use super::segment::{self, Needed, Segment, Spare};
use super::snapshot_file;
use super::upkeep::{Progress, Shared, Upkeep};
use crate::entry::{HardState, LogEntry, Position};
use crate::membership::DiskId;
use crate::rules::Rule;
use crate::snapshot::SnapshotHeader;

/// What a server finds in its data folder.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub disk: DiskId,
    /// How often the server has started with this folder, including this time.
    pub start: u64,
    pub state: HardState,
    /// The latest snapshot and its size in bytes.
    pub snapshot: Option<(SnapshotHeader, u64)>,
    /// The entries after the snapshot.
    pub entries: Vec<LogEntry>,
    /// Entries are missing that this server has acknowledged. Until it has them again, it must not
    /// vote. Then call [`Storage::end_loss`].
    pub has_lost_entries: bool,
    /// Where this process has found a file to be damaged or incomplete.
    pub damage: Option<Damage>,
}

/// The end of the name of a file that could not be read.
const DAMAGED: &str = ".damaged";

/// The file with the name of the cluster.
const CLUSTER: &str = "cluster";

/// A data folder that was read, and not changed yet.
#[derive(Debug)]
pub(crate) struct Inspection<F> {
    files: F,
    identity: Identity,
    snapshot: Option<(SnapshotHeader, u64)>,
    log: FoundLog,
    /// The name of the cluster, if the folder does not have it yet.
    new_name: Option<String>,
}

impl<F: Files> Inspection<F> {
    /// Reads and checks the data folder of a server. An empty folder gets the id `new_disk`.
    pub(crate) fn new(files: F, pid: Pid, new_disk: DiskId) -> Result<Self, OpenError> {
        let identity = Identity::next(&files, pid, new_disk)?;
        let latest = snapshot_file::latest(&files)?.map(snapshot_file::name);
        let (snapshot, damage) = match latest.map(|name| snapshot_file::check(&files, &name)) {
            None => (None, None),
            Some(Ok(snapshot)) => (Some(snapshot), None),
            Some(Err(error)) => (None, Some(error.downcast::<Damage>()?)),
        };
        let at = snapshot.as_ref().map_or(Position::default(), |(header, _)| header.at);
        let log = FoundLog::read(&files, &identity, at, damage)?;
        Ok(Self { files, identity, snapshot, log, new_name: None })
    }

    /// Checks that a server with this configuration can use the folder.
    pub(crate) fn check(&mut self, config: &Config) -> Result<(), OpenError> {
        if let Some(damage) = self.log.damage.clone().filter(|_| config.pids().len() == 1) {
            return Err(OpenError::OnlyCopy(damage));
        }
        let found = match self.files.open(CLUSTER) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.new_name = config.cluster().map(str::to_owned);
                return Ok(());
            }
            file => String::from_utf8_lossy(&file?.read_all()?).into_owned(),
        };
        let expected = config.cluster().unwrap_or_default().to_owned();
        if found != expected {
            return Err(OpenError::OtherCluster {
                path: self.files.path(CLUSTER),
                found,
                expected,
            });
        }
        Ok(())
    }

    /// Begins to use the folder.
    ///
    /// When this returns, the disk has everything that was recovered. A process may have written
    /// the last batch without syncing it, so it is written again.
    pub(crate) fn open(self) -> Result<(Storage<F>, Upkeep<F>, Recovered), OpenError> {
        let Self { files, identity, log, .. } = &self;
        self.make_room()?;
        let mut notes = identity.write(files)?;
        if let Some(name) = &self.new_name {
            files.replace(CLUSTER, name.as_bytes())?;
        }
        let mut storage = Storage::continue_after(files.clone(), identity.disk, log)?;
        if log.damage.is_some() {
            storage.write(None, &log.entries).map_err(WriteError::into_io)?;
        }
        // The server will acknowledge the last batch, even if the process before never did.
        notes.note(storage.header)?;
        storage.tidy()?;
        let upkeep = Upkeep::new(files.clone(), notes, Arc::clone(&storage.shared));
        Ok((storage, upkeep, self.into_recovered()))
    }

    /// Deletes unfinished files and unused segments. They may have filled the disk.
    fn make_room(&self) -> io::Result<()> {
        let last = self.log.segments.last().filter(|_| self.log.damage.is_none());
        for name in self.files.list()? {
            let is_unused = last.is_some_and(|last| segment::number(&name) > Some(last.number));
            if is_unused || name.ends_with(UNFINISHED) {
                self.files.remove(&name)?;
            }
        }
        Ok(())
    }

    pub(crate) fn into_recovered(self) -> Recovered {
        let Self { identity, snapshot, log, .. } = self;
        Recovered {
            disk: identity.disk,
            start: identity.start,
            state: log.header.state,
            snapshot,
            entries: log.entries,
            has_lost_entries: log.header.has_lost_entries,
            damage: log.damage,
        }
    }
}

impl<F: Files> Storage<F> {
    /// Continues the last segment of a log. A log that has lost entries begins again, in a new
    /// segment.
    fn continue_after(files: F, disk: DiskId, log: &FoundLog) -> io::Result<Self> {
        let numbers = segment::numbers(&files)?;
        let snapshot = log.header.snapshot;
        let (segment, segments, last) = match log.segments.last() {
            Some(last) if log.damage.is_none() => {
                let last_entry = log.entries.last().map_or(snapshot, |entry| entry.at);
                (write_again(&files, last.number, log.end)?, log.segments.clone(), last_entry)
            }
            _ => {
                let number = numbers.last().map_or(1, |last| last + 1);
                let segment = Spare::new(files.clone(), number).take(0)?;
                (segment, vec![Needed { number, after: snapshot.index }], snapshot)
            }
        };
        let spare = Spare::new(files.clone(), segment.number + 1);
        let progress = Progress { synced: log.header, oldest: segments[0].number };
        Ok(Self {
            files,
            disk,
            segment,
            segments,
            header: log.header,
            last,
            buffer: Vec::new(),
            shared: Arc::new(Shared::new(spare, progress)),
            has_failed: false,
        })
    }

    /// Deletes what no process needs any more.
    fn tidy(&self) -> io::Result<()> {
        let has_lost_entries = self.header.has_lost_entries;
        for name in self.files.list()? {
            let is_old =
                segment::number(&name).is_some_and(|number| number < self.segments[0].number);
            let is_unusable = snapshot_file::position(&name)
                .is_some_and(|at| at.index > self.header.snapshot.index);
            if is_old && has_lost_entries || is_unusable {
                self.files.rename(&name, &format!("{name}{DAMAGED}"))?;
            } else if is_old || name.ends_with(DAMAGED) && !has_lost_entries {
                self.files.remove(&name)?;
            }
        }
        snapshot_file::remove_before(&self.files, self.header.snapshot)
    }
}

/// Writes the used part of the last segment to a new file.
fn write_again<F: Files>(files: &F, number: u64, end: usize) -> io::Result<Segment<F>> {
    let name = segment::name(number);
    let mut content = files.open(&name)?.read_all()?;
    // A truncated file can end within the zeros of its last batch.
    let size = content.len().max(end);
    content.truncate(end);
    content.resize(size, 0);
    let file = if Rule::WriteEndAgain.is_off() {
        files.open(&name)?
    } else {
        files.replace(&name, &content)?
    };
    Ok(Segment { number, file, size: content.len() as u64, end: end as u64 })
}
