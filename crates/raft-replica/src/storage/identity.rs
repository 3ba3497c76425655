//! The file `identity` says whose data directory this is. It does not change during the life of a member.
//!
//! It consists of `RAFT:DIR`, a [record] with the format version of all files, and a record with the
//! [`Identity`]. Every later format must begin in the same way.
//!
//! # Invariant
//!
//! **A former member never runs again.** A former member is one that this server has abandoned, for example because its
//! files were corrupt. Each identity lists the members that came before it, and a rename replaces the file atomically.
//! If someone restores an old `identity` file, the directory contains files of a newer member that the file does not
//! list, and so the directory is treated as corrupt.

use std::collections::BTreeSet;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::error::{Corruption, OpenError};
use super::files::Files;
use super::names::{self, Name};
use super::record;
use super::salvage::Salvage;
use crate::id::{MachineKind, MemberId};

pub(super) const IDENTITY: &str = "identity";
const MAGIC: &[u8] = b"RAFT:DIR";
const VERSION: u32 = 1;

/// The formats before the first release begin with one of these. They count as version 0.
const UNRELEASED_MAGICS: [&[u8]; 3] = [b"RAFTREPL", b"RAFTDATA", b"RAFT-DIR"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    pub pid: Pid,
    pub member: MemberId,
    pub machine: MachineKind,
    pub is_join_only: bool,
    /// The members that were in the directory when this one was created.
    pub former: BTreeSet<MemberId>,
}

/// The members of a data directory.
#[derive(Debug)]
pub(super) struct StoredMembers {
    pub identity: Option<Identity>,
    /// Set if the identity is corrupt, or if the directory has files of a member that the identity does not list,
    /// because the identity is missing or outdated.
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

    /// Returns `None` if the content is corrupt.
    fn decode(content: &[u8], files: &impl Files) -> Result<Option<Self>, OpenError> {
        let unknown = |version| OpenError::UnknownFormat { path: files.path(IDENTITY), version };
        if UNRELEASED_MAGICS.iter().any(|magic| content.starts_with(magic)) {
            return Err(unknown(0));
        }
        let Some(mut rest) = content.strip_prefix(MAGIC) else { return Ok(None) };
        let Some(version) = record::take(&mut rest, 0) else { return Ok(None) };
        match version.value {
            VERSION => Ok(record::read(rest, 0)),
            other => Err(unknown(other)),
        }
    }

    fn knows(&self, member: MemberId) -> bool {
        member == self.member || self.former.contains(&member)
    }
}

impl StoredMembers {
    pub(super) fn read(files: &impl Files, salvage: &mut Salvage) -> Result<Self, OpenError> {
        let content = salvage.read(files, IDENTITY)?;
        let identity = Identity::decode(content.as_deref().unwrap_or_default(), files)?;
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

        let path = files.path(IDENTITY);
        let lacks_magic = content.as_ref().is_some_and(|bytes| !bytes.starts_with(MAGIC));
        if all.is_empty() && lacks_magic && !salvage.has_failed() {
            return Err(OpenError::ForeignFile(path));
        }
        let is_corrupt = (content.is_some() && identity.is_none()) || !all.iter().all(is_known);
        let corruption = is_corrupt.then_some(Corruption { path, offset: 0 });
        Ok(Self { identity, corruption, all, unfinished })
    }
}
