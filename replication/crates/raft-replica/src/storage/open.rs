//! Opens the data directory when a server starts.
//!
//! # Invariants
//!
//! - **A member runs only if everything that it synced is intact.** If recovery finds corruption, a
//!   new member takes the directory.
//! - **A read error makes the server abandon its data only if the error repeats while the disk
//!   otherwise works.** An outage of the disk is temporary and can hit all servers at once, so it
//!   must not make them all abandon their data.
//! - **All files of a member exist before `identity` names it.** A missing file thus cannot be the
//!   result of a crash.

use std::io;

use raft_cluster::Pid;

use super::error::{Corruption, OpenError, READ_ATTEMPTS, is_shortage};
use super::files::{File, Files};
use super::identity::{IDENTITY, Identity, StoredMembers};
use super::log::batch::{self, BatchHeader};
use super::log::history::History;
use super::log::notes::{self, Note};
use super::log::segment::{self, Segment};
use super::log::wal::Wal;
use super::log_maintenance::LogMaintenance;
use super::names::{MemberFiles, Name};
use super::record;
use super::recovery::{Found, Purpose};
use super::salvage::Salvage;
use super::snapshots::SnapshotStore;
use crate::entry::{HardState, LogEntry};
use crate::id::{MemberId, SnapshotId};

/// The size of a new member's first segment. It is smaller than later segments in order to speed up
/// the start, which reads the whole file even if it is nearly empty.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// Describes the server that opens a data directory. The directory is refused if it belongs to
/// another server or another cluster.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub pid: Pid,
    pub cluster_name: Option<String>,
    /// A fresh random id, which becomes the member id if the server has to start as a new member.
    pub new_member: MemberId,
    /// How many servers the configuration lists.
    pub listed_servers: usize,
}

/// A data directory in use.
#[derive(Debug)]
pub(crate) struct Opened<F: Files> {
    pub wal: Wal<F>,
    pub maintenance: LogMaintenance<F>,
    pub snapshots: SnapshotStore<F>,
    pub history: History<F>,
    pub recovered: Recovered,
}

/// The Raft state that was read from a member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub member: MemberId,
    /// Whether this member may only join a cluster, and never bootstrap one. That is the case if
    /// the directory has had another member before, or was filled by a restore.
    pub is_join_only: bool,
    /// The corruption that was found while reading the directory, if any.
    pub corruption: Option<Corruption>,
    pub state: HardState,
    pub snapshot: Option<SnapshotId>,
    /// The entries after the snapshot.
    pub entries: Vec<LogEntry>,
}

impl Recovered {
    pub(super) fn new(member: MemberId, identity: Option<&Identity>, found: Found) -> Self {
        let state = found.batch.header.state;
        let is_join_only = identity.is_none_or(|identity| identity.is_join_only);
        let Found { corruption, snapshot, entries, .. } = found;
        Self { member, is_join_only, corruption, state, snapshot, entries }
    }
}

/// Opens a data directory. Creates a new member if the directory contains none, if the current
/// member's files are corrupt, or if the cluster has removed the current member.
///
/// All data that this function returns is durable, even if the previous process did not get to sync
/// it.
pub(crate) fn open<F: Files>(directory: F, owner: &Owner) -> Result<Opened<F>, OpenError> {
    let mut salvage = Salvage::default();
    let StoredMembers { identity, mut corruption, all, unfinished } =
        StoredMembers::read(&directory, &mut salvage)?;
    salvage.require_all()?;
    if let Some(identity) = identity {
        let files = MemberFiles::new(&directory, identity.member);
        check_owner(&files, &identity, owner)?;
        let mut found = read_member(&files)?;
        corruption = corruption.or(found.corruption.take());
        if corruption.is_none() && !found.is_retired {
            return Ok(resume(files, &identity, owner, found)?);
        }
    }
    if let Some(corruption) = &corruption
        && owner.listed_servers == 1
    {
        return Err(OpenError::OnlyCopy(corruption.clone()));
    }
    for member in unfinished {
        remove_unfinished(&MemberFiles::new(&directory, member))?;
    }
    let member = owner.new_member;
    let is_join_only = corruption.is_some() || !all.is_empty();
    let identity = Identity { pid: owner.pid, member, is_join_only, former: all };
    let files = MemberFiles { directory, member };
    create_member(&files, &identity)?;
    files.directory.rename(&Name::NewIdentity.of(member), IDENTITY)?;
    let found = Found { corruption, ..Found::read_all(&files)? };
    Ok(resume(files, &identity, owner, found)?)
}

/// Reads the files of a member, and retries after a read error.
///
/// btrfs and ZFS report a flipped bit as a read error, so a read error can mean corruption. A file
/// counts as corrupt if reading it fails `READ_ATTEMPTS` times in the same way, while a test write
/// (`test_disk`) shows each time that the disk works. Any other read error does not prove
/// corruption, so the server refuses to start and keeps its data.
fn read_member<F: Files>(files: &MemberFiles<F>) -> Result<Found, OpenError> {
    let mut failures = Vec::new();
    loop {
        let mut salvage = Salvage::default();
        let found = Found::read(files, Purpose::Start, &mut salvage)?;
        let Some(error) = salvage.into_error() else { return Ok(found) };
        if test_disk(files).is_err() {
            return Err(OpenError::Unreadable(error));
        }
        failures.push(error.to_string());
        if failures.len() == READ_ATTEMPTS {
            let is_certain = failures.iter().all(|failure| *failure == failures[0]);
            return if is_certain { Ok(found) } else { Err(OpenError::Unreadable(error)) };
        }
    }
}

/// Checks that the disk works, by writing a temporary file and reading it back. If a crash leaves
/// the file behind, the next start removes it.
fn test_disk(files: &MemberFiles<impl Files>) -> io::Result<()> {
    // Write a whole block. A file system may store a smaller file inside its metadata, which stays
    // cached, so reading it back would not touch the disk.
    const CONTENT: [u8; 4096] = [1; 4096];
    let name = Name::NewSnapshot(0);
    let file = files.create(name)?;
    let result = file.write_and_sync(&CONTENT, 0).and_then(|()| {
        file.drop_cache(CONTENT.len() as u64);
        file.read_all()
    });
    files.remove(name)?;
    result.map(drop)
}

fn check_owner(
    files: &MemberFiles<impl Files>,
    identity: &Identity,
    owner: &Owner,
) -> Result<(), OpenError> {
    if identity.pid != owner.pid {
        let path = files.directory.path(IDENTITY);
        return Err(OpenError::OtherServer { path, found: identity.pid, expected: owner.pid });
    }
    let expected = owner.cluster_name.clone().unwrap_or_default();
    let mut salvage = Salvage::default();
    let name = Name::Cluster.of(files.member);
    let content = salvage.read(&files.directory, &name)?;
    salvage.require_all()?;
    match cluster_name(&content.unwrap_or_default()) {
        Some(found) if found != expected => {
            Err(OpenError::OtherCluster { path: files.directory.path(&name), found, expected })
        }
        _ => Ok(()),
    }
}

/// Decodes the file that stores the cluster's name, or returns `None` if the file is not intact.
/// The name only guards against starting a server with the wrong data directory, so the server
/// still starts normally if the name is lost.
fn cluster_name(content: &[u8]) -> Option<String> {
    record::read(content, 0)
}

/// Creates all files of a new member. The caller then makes it the current member by renaming
/// `Name::NewIdentity` to `identity`. Because all files exist before that rename, recovery can
/// treat a missing file as corruption.
pub(super) fn create_member(
    files: &MemberFiles<impl Files>,
    identity: &Identity,
) -> io::Result<()> {
    if identity.former.contains(&identity.member) {
        return Err(io::Error::other("the random id of the new member is not new"));
    }
    let new_identity = files.create(Name::NewIdentity)?;
    new_identity.write_and_sync(&identity.encode(), 0)?;
    files.directory.sync()?;
    let mut bytes = Vec::new();
    let checksum = BatchHeader::default().encode(files.member, &[], &mut bytes);
    batch::seal(&mut bytes, segment::START, files.member);
    notes::create(files, Note { checksum, ..Note::default() })?;
    let usual_size = files.directory.segment_size().min(FIRST_SEGMENT_BYTES);
    let size = usual_size.max(segment::START + bytes.len() as u64);
    // Creating the segment syncs the directory, which also makes the name of the notes file
    // durable.
    let segment = Segment::create(files, 1, size)?;
    segment.file.write_and_sync(&bytes, segment::START)
}

/// Undoes an interrupted [`create_member`]. The file that marks the member as unfinished is deleted
/// last.
pub(super) fn remove_unfinished(files: &MemberFiles<impl Files>) -> io::Result<()> {
    files.remove_if(|name| name != Name::NewIdentity)?;
    files.directory.sync()?;
    files.remove(Name::NewIdentity)
}

/// Prepares the files of an intact member for a running server: removes the leftovers of the
/// previous process, and opens the log for writing.
fn resume<F: Files>(
    files: MemberFiles<F>,
    identity: &Identity,
    owner: &Owner,
    found: Found,
) -> io::Result<Opened<F>> {
    // Sync the directory, because the previous process may have renamed a file and crashed before
    // the rename was durable.
    files.directory.sync()?;
    // Remove unfinished files first, so that the writes below find free space on a full disk. On
    // btrfs, even overwriting a block needs free space.
    files.remove_if(|name| matches!(name, Name::NewSegment | Name::NewSnapshot(_)))?;
    // The recovered snapshot is now certain to be durable, so it is safe to delete the older
    // snapshots. Also delete any preallocated segment after the end of the log.
    files.remove_if(|name| match name {
        Name::Segment(number) => number > found.last_segment(),
        _ => name.is_superseded_by(found.compacted()),
    })?;
    let wal = Wal::open(files.clone(), &found)?;
    let former = identity.former.clone();
    let mut maintenance = LogMaintenance::open(files.clone(), wal.shared(), former)?;
    // A lack of space or file descriptors must not keep the server from starting, and these two
    // writes can wait. The log maintenance retries the notes file, and the next start writes the
    // cluster name.
    ignore_shortage(maintenance.write_note())?;
    ignore_shortage(write_cluster_name(&files, owner))?;
    let recovered = Recovered::new(files.member, Some(identity), found);
    let snapshots = SnapshotStore::new(&files);
    let history = History::new(files);
    Ok(Opened { wal, maintenance, snapshots, history, recovered })
}

pub(super) fn ignore_shortage(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_shortage(&error) => Ok(()),
        result => result,
    }
}

pub(super) fn write_cluster_name(files: &MemberFiles<impl Files>, owner: &Owner) -> io::Result<()> {
    let Some(name) = &owner.cluster_name else { return Ok(()) };
    if cluster_name(&files.read(Name::Cluster)?).is_some() {
        return Ok(());
    }
    let file = files.create(Name::Cluster)?;
    file.write_and_sync(&record::to_vec(name, 0), 0)?;
    files.directory.sync()
}
