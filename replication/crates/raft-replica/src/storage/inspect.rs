//! Reads the data directory of a stopped server without changing it.
//!
//! # Invariant
//!
//! **The logs of different clusters are never compared.** A directory may still contain files from
//! a cluster that the server belonged to earlier. Terms are meaningful only within one cluster, so
//! those old files may have higher terms than the current ones. The inspection therefore first
//! chooses the cluster, and then picks the member of that cluster with the most up-to-date log.

use std::collections::BTreeSet;
use std::io;

use raft_cluster::Pid;

use super::error::OpenError;
use super::files::Files;
use super::identity::StoredMembers;
use super::log::history::ReplacedEntries;
use super::names::MemberFiles;
use super::open::Recovered;
use super::recovery::{Found, Purpose};
use super::salvage::Salvage;
use super::snapshots::SnapshotStore;
use crate::id::{ClusterId, MemberId};

/// The data that `inspect` found in a data directory.
#[derive(Debug)]
pub(crate) struct Inspection<F: Files> {
    /// `None` if the identity is unreadable.
    pub pid: Option<Pid>,
    pub recovered: Recovered,
    /// The old log entries that can be replayed to make up for a lost snapshot. There are none if
    /// the latest snapshot is intact. To rebuild the full state, load the older snapshot in
    /// `recovered`, apply these entries, and then apply the entries in `recovered`.
    pub replaced: ReplacedEntries<F>,
    pub standing: Standing,
    /// The first error that the disk reported.
    pub read_error: Option<io::Error>,
    pub snapshots: SnapshotStore<F>,
}

/// The status of the inspected member within its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The member is the one that ran last in this directory, and its files do not say that the
    /// cluster removed it.
    Current,
    /// The cluster has removed or evicted the member.
    Retired,
    /// A newer member has replaced this one, or the directory does not show which member ran last.
    Former,
}

struct FoundMember {
    member: MemberId,
    found: Found,
}

/// Reads as much as possible of one member's data. If the directory contains files of several
/// members, this considers those of the most recent cluster, and picks the one with the most
/// up-to-date log.
pub(crate) fn inspect<F: Files>(directory: F) -> Result<Inspection<F>, OpenError> {
    let mut salvage = Salvage::default();
    let members = StoredMembers::read(&directory, &mut salvage)?;
    let current = current_member(&members);
    let mut candidates = Vec::new();
    for &member in &members.all {
        let files = MemberFiles::new(&directory, member);
        let found = Found::read(&files, Purpose::Backup, &mut salvage)?;
        candidates.push(FoundMember { member, found });
    }

    let own = candidates.iter().find(|candidate| Some(candidate.member) == current);
    let own_corruption = own.and_then(|own| own.found.corruption.clone());
    let cluster = match own.and_then(|own| own.found.cluster()) {
        Some(cluster) => Some(cluster),
        None => only_cluster(&candidates)?,
    };
    candidates.retain(|candidate| {
        Some(candidate.member) == current || candidate.found.cluster() == cluster
    });
    let best = candidates
        .into_iter()
        .max_by_key(|candidate| (candidate.found.last(), Some(candidate.member) == current));
    let Some(FoundMember { member, mut found }) = best else {
        salvage.require_all()?;
        return Err(OpenError::Empty(directory.path("")));
    };

    let standing = if found.is_retired {
        Standing::Retired
    } else if Some(member) == current {
        Standing::Current
    } else {
        Standing::Former
    };
    found.corruption = found.corruption.or(own_corruption).or(members.corruption);
    let files = MemberFiles { directory, member };
    Ok(Inspection {
        pid: members.identity.as_ref().map(|identity| identity.pid),
        snapshots: SnapshotStore::new(&files),
        replaced: ReplacedEntries::new(files, &found),
        recovered: Recovered::new(member, members.identity.as_ref(), found),
        standing,
        read_error: salvage.into_error(),
    })
}

/// Returns the member that ran last, if the directory shows that.
fn current_member(members: &StoredMembers) -> Option<MemberId> {
    match &members.identity {
        Some(identity) if members.corruption.is_none() => Some(identity.member),
        _ if members.all.len() == 1 => members.all.first().copied(),
        _ => None,
    }
}

/// Returns the cluster id that the candidates' files contain, or `None` if no candidate has
/// recorded one. Fails if the candidates belong to different clusters.
fn only_cluster(candidates: &[FoundMember]) -> Result<Option<ClusterId>, OpenError> {
    let mut clusters = BTreeSet::new();
    let mut descriptions = Vec::new();
    for FoundMember { member, found, .. } in candidates {
        let Some(cluster) = found.cluster() else { continue };
        clusters.insert(cluster);
        descriptions.push(format!("{member} of cluster {:016x}", cluster.0));
    }
    if clusters.len() > 1 {
        return Err(OpenError::SeveralClusters(descriptions.join(", ")));
    }
    Ok(clusters.first().copied())
}
