//! The names of the files of a member.
//!
//! # Invariant
//!
//! **The storage never touches a file that it did not create.** It recognizes a file name only if
//! parsing the name and formatting it again with [`Name::of`] gives exactly the same text.

use std::io;
use std::path::PathBuf;

use super::error::{Corruption, if_found};
use super::files::{File, Files};
use crate::id::{Index, LogId, MemberId, Term};

/// A file of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// The `identity` file of a new member, before it is renamed into place. As long as this file
    /// exists, the member has never run.
    NewIdentity,
    Notes,
    Cluster,
    Program,
    Retired,
    /// A segment that is being allocated.
    NewSegment,
    Segment(u64),
    Snapshot(LogId),
    /// A temporary file, usually a snapshot that is being written. The number distinguishes the
    /// temporary files of one process.
    NewSnapshot(u64),
    /// A snapshot that is being received. The fields are its last entry, and the size that the
    /// complete file will have.
    Incoming(LogId, u64),
}

impl Name {
    pub(crate) fn of(self, member: MemberId) -> String {
        match self {
            Self::NewIdentity => format!("{member}.new"),
            Self::Notes => format!("{member}.notes"),
            Self::Cluster => format!("{member}.cluster"),
            Self::Program => format!("{member}.program"),
            Self::Retired => format!("{member}.retired"),
            Self::NewSegment => format!("{member}.allocating"),
            Self::Segment(number) => format!("{member}-{number:08}.log"),
            Self::Snapshot(id) => format!("{member}-{:012}-{}.snapshot", id.index, id.term),
            Self::NewSnapshot(number) => format!("{member}-{number}.new"),
            Self::Incoming(id, size) => {
                format!("{member}-{}-{}-{size}.incoming", id.index, id.term)
            }
        }
    }

    /// Returns whether this file can be deleted once a snapshot up to the entry `snapshot` is
    /// durable.
    pub(crate) fn is_superseded_by(self, snapshot: LogId) -> bool {
        match self {
            Self::Snapshot(other) => other.index < snapshot.index,
            Self::Incoming(other, _) => other.index <= snapshot.index,
            _ => false,
        }
    }

    /// Parses a file name. Returns `None` if it is not a name that the storage gives to a member's
    /// file.
    pub(super) fn parse(text: &str) -> Option<(MemberId, Self)> {
        let (stem, extension) = text.split_once('.')?;
        let mut parts = stem.split('-');
        let member = MemberId(u64::from_str_radix(parts.next()?, 16).ok()?);
        let numbers: Vec<u64> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let log_id = |index, term| LogId { term: Term(term), index: Index(index) };
        let name = match (extension, &numbers[..]) {
            ("new", []) => Self::NewIdentity,
            ("notes", []) => Self::Notes,
            ("cluster", []) => Self::Cluster,
            ("program", []) => Self::Program,
            ("retired", []) => Self::Retired,
            ("allocating", []) => Self::NewSegment,
            // Reject huge segment numbers, so that incrementing the number for each new segment
            // cannot overflow.
            ("log", &[number]) if number < u64::MAX / 2 => Self::Segment(number),
            ("snapshot", &[index, term]) => Self::Snapshot(log_id(index, term)),
            ("new", &[number]) => Self::NewSnapshot(number),
            ("incoming", &[index, term, size]) => Self::Incoming(log_id(index, term), size),
            _ => return None,
        };
        (name.of(member) == text).then_some((member, name))
    }
}

/// Returns the files of all members, sorted by member and then by `Name`.
pub(super) fn list(directory: &impl Files) -> io::Result<Vec<(MemberId, Name)>> {
    let mut names: Vec<_> = directory.list()?.iter().filter_map(|name| Name::parse(name)).collect();
    names.sort_unstable();
    Ok(names)
}

/// The files of one member.
#[derive(Clone, Debug)]
pub(crate) struct MemberFiles<F> {
    pub directory: F,
    pub member: MemberId,
}

impl<F: Files> MemberFiles<F> {
    pub(super) fn new(directory: &F, member: MemberId) -> Self {
        Self { directory: directory.clone(), member }
    }

    /// Returns the sorted names of this member's files. Segments and snapshots are each listed
    /// oldest first.
    pub(super) fn list(&self) -> io::Result<Vec<Name>> {
        let all = list(&self.directory)?.into_iter();
        Ok(all.filter_map(|(member, name)| (member == self.member).then_some(name)).collect())
    }

    pub(crate) fn create(&self, name: Name) -> io::Result<F::File> {
        self.directory.create(&name.of(self.member))
    }

    pub(crate) fn open(&self, name: Name) -> io::Result<F::File> {
        self.directory.open(&name.of(self.member))
    }

    /// Returns the content of a file. A missing file counts as empty.
    pub(super) fn read(&self, name: Name) -> io::Result<Vec<u8>> {
        match if_found(self.open(name))? {
            Some(file) => file.read_all(),
            None => Ok(Vec::new()),
        }
    }

    /// Renames a file durably.
    pub(crate) fn rename(&self, from: Name, to: Name) -> io::Result<()> {
        self.directory.rename(&from.of(self.member), &to.of(self.member))
    }

    /// Removes a file, if it exists.
    pub(crate) fn remove(&self, name: Name) -> io::Result<()> {
        if_found(self.directory.remove(&name.of(self.member)))?;
        Ok(())
    }

    pub(crate) fn remove_if(&self, select: impl Fn(Name) -> bool) -> io::Result<()> {
        for name in self.list()? {
            if select(name) {
                self.remove(name)?;
            }
        }
        Ok(())
    }

    /// Returns the path of a file, for messages.
    pub(crate) fn path(&self, name: Name) -> PathBuf {
        self.directory.path(&name.of(self.member))
    }

    pub(crate) fn corruption(&self, name: Name, offset: u64) -> Corruption {
        Corruption { path: self.path(name), offset }
    }

    /// Returns the error for a file that another program deleted or replaced while the server was
    /// using it.
    pub(crate) fn displaced(&self, name: &str) -> io::Error {
        let text = "or its directory was deleted or replaced while the server was running";
        let text = format!("{} {text}", self.directory.path(name).display());
        io::Error::new(io::ErrorKind::NotFound, text)
    }
}
