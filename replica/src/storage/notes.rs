//! Notes say how far the log was synced. Without them, a log that has lost its end would look intact.
//!
//! The file has two [records](record) in different sectors. They are written in turn, so a power cut tears
//! at most one. The later note counts.

use std::io;

use serde::{Deserialize, Serialize};

use super::files::{File, Files};
use super::names::{MemberFiles, Name};
use super::record;
use crate::id::{ClusterId, LogId, MemberId};

const OFFSETS: [usize; 2] = [0, 4096];
const FILE_SIZE: usize = OFFSETS[1] + 128;

/// Describes data that the disk has. The greater note is the later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Note {
    /// The number of the last batch.
    pub batch: u64,
    pub snapshot: LogId,
    /// The checksum of the last batch.
    pub checksum: u64,
    pub cluster: Option<ClusterId>,
}

/// Creates the file of a new member.
pub(super) fn create(files: &MemberFiles<impl Files>, note: Note) -> io::Result<()> {
    let (record, mut content) = (record::to_vec(&note, files.member.0), vec![0; FILE_SIZE]);
    for offset in OFFSETS {
        content[offset..][..record.len()].copy_from_slice(&record);
    }
    files.create(Name::Notes)?.write_and_sync(&content, 0)
}

/// Returns the later one of the readable notes.
pub(super) fn latest(files: &MemberFiles<impl Files>) -> io::Result<Option<Note>> {
    read(files).map(|[first, second]| first.max(second))
}

fn read(files: &MemberFiles<impl Files>) -> io::Result<[Option<Note>; 2]> {
    let content = files.read(Name::Notes)?;
    // No crash shortens the file, so a short one is damaged as a whole.
    Ok(OFFSETS.map(|offset| record::read(content.get(offset..FILE_SIZE)?, files.member.0)))
}

/// Writes notes.
#[derive(Debug)]
pub(super) struct Notes<F: Files> {
    file: F::File,
    member: MemberId,
    slots: [Option<Note>; 2],
    /// The slot to write next.
    next: usize,
    /// The later note of the process before. It may be only in the page cache.
    inherited: Option<Note>,
}

impl<F: Files> Notes<F> {
    pub(super) fn open(files: &MemberFiles<F>) -> io::Result<Self> {
        let (file, slots) = (files.open(Name::Notes)?, read(files)?);
        let next = usize::from(slots[1] > slots[0]);
        Ok(Self { file, member: files.member, slots, next, inherited: slots[next] })
    }

    /// Writes a note, unless both slots have it.
    pub(super) fn write(&mut self, note: Note) -> io::Result<()> {
        if self.slots == [Some(note); 2] {
            return Ok(());
        }
        // One slot must be intact on the disk before the other one changes.
        if let Some(inherited) = self.inherited {
            self.write_slot(inherited)?;
            self.inherited = None;
        }
        self.write_slot(note)
    }

    fn write_slot(&mut self, note: Note) -> io::Result<()> {
        self.file
            .write_and_sync(&record::to_vec(&note, self.member.0), OFFSETS[self.next] as u64)?;
        self.slots[self.next] = Some(note);
        self.next = 1 - self.next;
        Ok(())
    }
}
