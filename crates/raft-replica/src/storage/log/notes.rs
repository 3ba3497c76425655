//! The note says how far the log was synced. It reveals the losses that leave no other trace: a last segment or a
//! snapshot that is missing, and last batches that turned into zeros.
//!
//! # Invariants
//!
//! - **The note never claims more than is on the disk.** The log passes on a batch or a snapshot only after its sync.
//! - **No power cut tears the note.** The file is one [record] in one sector, and keeps its size.

use std::io;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, LogId, MemberId};
use crate::storage::files::{File, Files, SECTOR};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::record;

const FILE_SIZE: usize = 128;
const _: () = assert!(FILE_SIZE <= SECTOR);

/// Describes data that is on the disk.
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
    /// Returns the note in the content of a file, if it is intact.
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

/// Creates the file of a new member.
pub(crate) fn create(files: &MemberFiles<impl Files>, note: Note) -> io::Result<()> {
    let file = files.create(Name::Notes)?;
    file.write_and_sync(&note.encode(files.member), 0)
}

/// Writes notes.
#[derive(Debug)]
pub(crate) struct Notes<F: Files> {
    file: F::File,
    member: MemberId,
    /// The last note that this process synced. The note of the previous process may be only in the page cache.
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
