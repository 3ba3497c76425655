//! The *note* is a small file that records how far the log has been synced. It lets recovery detect
//! losses that leave no other trace: a missing last segment, a missing snapshot, or final batches
//! that have turned into zeros. Without the note, the log would simply look shorter.
//!
//! # Invariants
//!
//! - **The note never claims more than is on the disk.** A batch or a snapshot is recorded in the
//!   note only after it has been synced.
//! - **A power cut cannot tear the note.** The file is one [record] within one sector, and its size
//!   never changes.

use std::io;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, LogId, MemberId};
use crate::storage::files::{File, Files, SECTOR};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::record;

const FILE_SIZE: usize = 128;
const _: () = assert!(FILE_SIZE <= SECTOR);

/// The last batch and the latest snapshot that are known to be on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    /// The number of the last batch.
    pub batch: u64,
    pub snapshot: LogId,
    /// The checksum of the last batch.
    pub checksum: u64,
    pub cluster: Option<ClusterId>,
}

impl Note {
    /// Decodes the content of a notes file. Returns `None` if the content is corrupt.
    pub(crate) fn decode(content: &[u8], member: MemberId) -> Option<Self> {
        record::read(content.get(..FILE_SIZE)?, member.0)
    }

    fn encode(self, member: MemberId) -> Vec<u8> {
        let mut content = record::to_vec(&self, member.0);
        assert!(content.len() <= FILE_SIZE, "a note has {} bytes", content.len());
        content.resize(FILE_SIZE, 0);
        content
    }
}

/// Creates the notes file of a new member, and writes `note` to it.
pub(crate) fn create(files: &MemberFiles<impl Files>, note: Note) -> io::Result<()> {
    let file = files.create(Name::Notes)?;
    file.write_and_sync(&note.encode(files.member), 0)
}

/// The open notes file of a member. The log maintenance uses it to record how far the log has been
/// synced.
#[derive(Debug)]
pub(crate) struct Notes<F: Files> {
    file: F::File,
    member: MemberId,
    /// The last note that this process synced, which lets `write` skip an unchanged note. It starts
    /// as `None` to force the first write, because the note that the previous process wrote may
    /// have reached only the page cache.
    synced: Option<Note>,
}

impl<F: Files> Notes<F> {
    pub(crate) fn open(files: &MemberFiles<F>) -> io::Result<Self> {
        let file = files.open(Name::Notes)?;
        Ok(Self { file, member: files.member, synced: None })
    }

    /// Replaces the note, unless the same one is already on the disk.
    pub(crate) fn write(&mut self, note: Note) -> io::Result<()> {
        if self.synced != Some(note) {
            self.file.write_and_sync(&note.encode(self.member), 0)?;
            self.synced = Some(note);
        }
        Ok(())
    }
}
