//! The file `identity` records which server and which member own this data directory. The file is
//! replaced only when the server becomes a new member.
//!
//! The file consists of the magic bytes `RAFT#DIR`, a [record] with the format version of all
//! files, and a record with the [`Identity`]. Future formats must keep the magic bytes and the
//! version record, so that an older program can recognize a format that it cannot read.
//!
//! # Invariant
//!
//! **A former member never runs again.** A former member is one that this server has abandoned, for
//! example because its files were corrupt. The `identity` file lists the former members next to the
//! current one, and is replaced atomically by a rename. If someone puts an old `identity` file
//! back, the directory contains files of a newer member that the old file does not list. The server
//! detects those files, and treats the directory as corrupt.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::error::{Corruption, OpenError};
use super::files::Files;
use super::names::{self, Name};
use super::record;
use super::salvage::Salvage;
use crate::id::MemberId;

pub(super) const IDENTITY: &str = "identity";
const MAGIC: &[u8] = b"RAFT#DIR";
const VERSION: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    pub pid: Pid,
    pub member: MemberId,
    pub is_join_only: bool,
    /// The earlier members of this server whose files were in the directory when `member` was
    /// created.
    pub former: BTreeSet<MemberId>,
}

/// The members of a data directory.
#[derive(Debug)]
pub(super) struct StoredMembers {
    pub identity: Option<Identity>,
    /// Set if the `identity` file is corrupt, or if the directory contains files of a member that
    /// `identity` does not list. The second case means that `identity` is missing or outdated.
    pub corruption: Option<Corruption>,
    /// The current member, and the former ones whose files still exist.
    pub all: BTreeSet<MemberId>,
    /// Members whose creation was interrupted. They never ran.
    pub unfinished: BTreeSet<MemberId>,
}

impl Identity {
    pub(super) fn encode(&self) -> Vec<u8> {
        [MAGIC, &record::to_vec(&VERSION, 0), &record::to_vec(self, 0)].concat()
    }

    /// Returns `None` if the content is corrupt. `path` names the file in an error.
    fn decode(content: &[u8], path: PathBuf) -> Result<Option<Self>, OpenError> {
        let Some(mut rest) = content.strip_prefix(MAGIC) else { return Ok(None) };
        let Some(version) = record::take(&mut rest, 0) else { return Ok(None) };
        match version.value {
            VERSION => Ok(record::read(rest, 0)),
            version => Err(OpenError::UnknownFormat { path, version }),
        }
    }

    fn knows(&self, member: MemberId) -> bool {
        member == self.member || self.former.contains(&member)
    }
}

/// Returns the server that owns a data directory, or `None` if its `identity` file is corrupt.
///
/// This needs no lock, because the file is only ever replaced by a rename.
pub(crate) fn read_pid(directory: &Path) -> Result<Option<Pid>, OpenError> {
    let path = directory.join(IDENTITY);
    let content = fs::read(&path)?;
    let identity = Identity::decode(&content, path)?;
    Ok(identity.map(|identity| identity.pid))
}

impl StoredMembers {
    pub(super) fn read(files: &impl Files, salvage: &mut Salvage) -> Result<Self, OpenError> {
        let content = salvage.read(files, IDENTITY)?;
        let path = files.path(IDENTITY);
        let identity = Identity::decode(content.as_deref().unwrap_or_default(), path.clone())?;
        let is_known = |id: &MemberId| identity.as_ref().is_some_and(|own| own.knows(*id));

        let names = names::list(files)?;
        let mut all = BTreeSet::new();
        let mut unfinished = BTreeSet::new();
        if let Some(identity) = &identity {
            all.insert(identity.member);
        }
        for &(id, _) in &names {
            if is_known(&id) || !names.contains(&(id, Name::NewIdentity)) {
                all.insert(id);
            } else {
                unfinished.insert(id);
            }
        }

        let lacks_magic = content.as_ref().is_some_and(|bytes| !bytes.starts_with(MAGIC));
        if all.is_empty() && lacks_magic && !salvage.has_failed() {
            return Err(OpenError::ForeignFile(path));
        }
        let is_corrupt = (content.is_some() && identity.is_none()) || !all.iter().all(is_known);
        let corruption = is_corrupt.then_some(Corruption { path, offset: 0 });
        Ok(Self { identity, corruption, all, unfinished })
    }
}
