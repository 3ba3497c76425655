//! The file `identity`: whose data folder this is, and which batch was synced last.
//!
//! Numbers begin with the lowest byte.
//!
//! | offset | size | content |
//! |---|---|---|
//! | 0 | 8 | `RAFTREPL` |
//! | 8 | 4 | version of the format of all files |
//! | 12 | 4 | pid |
//! | 16 | 8 | disk id |
//! | 24 | 8 | how often the server has started |
//! | 32 | 8 | XXH3-64 of the bytes before |
//! | 4096, 8192 | 96 | two notes, written in turn. The one with the greater number counts |
//!
//! A note is a [batch](super::batch) without entries. Its number and state are those of a synced
//! batch.

use std::io;

use bytes::{Buf, BufMut};
use raft_cluster::Pid;
use xxhash_rust::xxh3::xxh3_64;

use super::batch::{HEADER, Header};
use super::error::{Damage, OpenError};
use super::files::{File, Files};
use super::{segment, snapshot_file};
use crate::membership::DiskId;
use crate::rules::Rule;

const NAME: &str = "identity";
const MAGIC: [u8; 8] = *b"RAFTREPL";
const VERSION: u32 = 2;
const SIZE: usize = 40;

/// A power cut during a write can damage one sector, but not both notes.
const NOTES: [usize; 2] = [4096, 8192];

/// The content of the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pid: Pid,
    pub(super) disk: DiskId,
    /// How often the server has started, including this time.
    pub(super) start: u64,
    pub(super) note: Header,
}

/// The open file, to write further notes.
#[derive(Debug)]
pub(super) struct Notes<F: Files> {
    file: F::File,
    disk: DiskId,
    /// Which note was written last.
    last_note: usize,
}

impl Identity {
    /// Returns the identity of the next process. An empty folder gets the id `new_disk`.
    pub(super) fn next(files: &impl Files, pid: Pid, new_disk: DiskId) -> Result<Self, OpenError> {
        let names = files.list()?;
        let has_data = |name: &String| {
            segment::number(name).is_some() || snapshot_file::position(name).is_some()
        };
        let (disk, start, note) = if names.iter().any(|name| name == NAME) {
            read(files, pid)?
        } else if names.iter().any(has_data) {
            return Err(Damage { path: files.path(NAME), offset: 0 }.into());
        } else {
            (new_disk, 0, Header::default())
        };
        let start = if Rule::CountStarts.is_off() { 1 } else { start + 1 };
        Ok(Self { pid, disk, start, note })
    }

    /// Replaces the file.
    pub(super) fn write<F: Files>(self, files: &F) -> io::Result<Notes<F>> {
        let Self { pid, disk, start, note } = self;
        let mut content = Vec::with_capacity(NOTES[1] + HEADER);
        content.put_slice(&MAGIC);
        content.put_u32_le(VERSION);
        content.put_u32_le(pid.as_u32());
        content.put_u64_le(disk.0);
        content.put_u64_le(start);
        content.put_u64_le(xxh3_64(&content));
        content.resize(NOTES[0], 0);
        let mut bytes = Vec::new();
        note.write(disk, [], &mut bytes);
        content.put_slice(&bytes);
        content.resize(NOTES[1] + HEADER, 0);
        let file = files.replace(NAME, &content)?;
        Ok(Notes { file, disk, last_note: 0 })
    }
}

impl<F: Files> Notes<F> {
    /// Notes that a batch was synced.
    pub(super) fn note(&mut self, synced: Header) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(HEADER);
        synced.write(self.disk, [], &mut bytes);
        self.last_note = 1 - self.last_note;
        self.file.write_at(&bytes, NOTES[self.last_note] as u64)?;
        self.file.sync()
    }
}

/// Returns the disk id, the number of starts and the last note.
fn read<F: Files>(files: &F, pid: Pid) -> Result<(DiskId, u64, Header), OpenError> {
    let path = files.path(NAME);
    let content = files.open(NAME)?.read_all()?;
    let Some((identity, mut checksum)) = content.get(..SIZE).map(|bytes| bytes.split_at(32)) else {
        return Err(Damage { path, offset: 0 }.into());
    };
    let (magic, mut fields) = identity.split_at(MAGIC.len());
    let version = fields.get_u32_le();
    if magic == MAGIC && version != VERSION {
        return Err(OpenError::UnknownFormat { path, version });
    }
    if xxh3_64(identity) != checksum.get_u64_le() {
        return Err(Damage { path, offset: 0 }.into());
    }
    let found = Pid::new(fields.get_u32_le());
    if found != pid {
        return Err(OpenError::OtherServer { path, found, expected: pid });
    }
    let (disk, start) = (DiskId(fields.get_u64_le()), fields.get_u64_le());
    let notes = NOTES.iter().filter_map(|&offset| Header::read(content.get(offset..)?, disk));
    // Without a note, nothing shows whether the log is complete.
    let note = notes.max_by_key(|note| note.number);
    Ok((disk, start, note.ok_or(Damage { path, offset: NOTES[0] as u64 })?))
}
