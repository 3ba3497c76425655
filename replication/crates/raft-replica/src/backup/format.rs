//! The format of a backup. It begins with the bytes `RAFT#BAK`, followed by the [records](record)
//! listed below. The checksum of each record is the seed for the checksum of the next one.
//!
//! 1. The version of the format.
//! 2. The [`Manifest`].
//! 3. If there is a snapshot: its content, split into blocks and terminated by an empty block.
//! 4. Each entry after the snapshot, up to the last entry that the manifest names.

use std::fmt::Debug;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::manifest::Manifest;
use super::validator::{CheckedEntry, Validator};
use super::{BackupError, BackupInfo};
use crate::encoding::Slice;
use crate::entry::LogEntry;
use crate::machine::SnapshotHeader;
use crate::storage::record::{self, Record};

const MAGIC: &[u8] = b"RAFT#BAK";
const VERSION: u32 = 1;
const BLOCK_BYTES: usize = 64 << 10;

/// The maximum size of a record, which is larger than the largest command. The limit keeps a
/// corrupt length field from making the reader allocate more memory than this.
const MAX_RECORD_BYTES: u64 = 16 << 20;

/// An iterator over log entries. It may read them from the disk as it goes, so each item can be an
/// I/O error.
pub(super) trait Entries: Iterator<Item = io::Result<LogEntry>> + Debug + Send {}

impl<I: Iterator<Item = io::Result<LogEntry>> + Debug + Send> Entries for I {}

/// Writes a backup. `snapshot` is the content of the snapshot named in the manifest.
pub(super) fn write(
    manifest: Manifest,
    snapshot: Option<impl Read>,
    entries: impl Iterator<Item = io::Result<LogEntry>>,
    to: impl Write,
) -> Result<BackupInfo, BackupError> {
    let mut writer = Writer::new(manifest, to)?;
    if let Some(content) = snapshot {
        writer.records.write_blocks(content)?;
    }
    for entry in entries {
        writer.write_entry(&entry.map_err(BackupError::Directory)?)?;
    }
    writer.finish()
}

/// Writes a backup step by step: first the snapshot that the manifest names, then the entries.
pub(super) struct Writer<W: Write> {
    records: Records<BufWriter<W>>,
    manifest: Manifest,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(manifest: Manifest, to: W) -> Result<Self, BackupError> {
        let mut records = Records::new(BufWriter::with_capacity(BLOCK_BYTES, to));
        records.stream.write_all(MAGIC).map_err(BackupError::Write)?;
        records.write(&VERSION)?;
        records.write(&manifest)?;
        Ok(Self { records, manifest })
    }

    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Copies the snapshot of an earlier backup, if it has one.
    pub(super) fn copy_snapshot(
        &mut self,
        base: &mut Reader<impl Read>,
    ) -> Result<(), BackupError> {
        if base.manifest.snapshot.is_none() {
            return Ok(());
        }
        while let Some(block) = base.next_block().map_err(BackupError::in_base)? {
            self.records.write(&Slice(block))?;
        }
        self.records.write(&Slice(Bytes::new()))?;
        Ok(())
    }

    pub(super) fn write_entry(&mut self, entry: &LogEntry) -> Result<(), BackupError> {
        self.records.write(entry)
    }

    pub(super) fn finish(mut self) -> Result<BackupInfo, BackupError> {
        self.records.stream.flush().map_err(BackupError::Write)?;
        Ok(BackupInfo::new(self.manifest, self.records.offset))
    }
}

/// Reads a backup, and returns only data whose checksum is correct. The caller must read the parts
/// in order: the blocks of the snapshot, then the entries.
///
/// `verify` and `restore` both read through this type, so they apply the same checks.
pub(crate) struct Reader<R> {
    records: Records<BufReader<R>>,
    manifest: Manifest,
    has_blocks: bool,
    /// Buffers the first blocks of the snapshot until they contain the complete header. This is
    /// `None` once the header has been decoded.
    beginning: Option<Vec<u8>>,
    validator: Validator,
}

impl<R: Read> Reader<R> {
    pub(crate) fn new(from: R) -> Result<Self, BackupError> {
        let mut stream = BufReader::with_capacity(BLOCK_BYTES, from);
        let mut magic = Vec::new();
        let mut start = stream.by_ref().take(MAGIC.len() as u64);
        start.read_to_end(&mut magic).map_err(BackupError::Read)?;
        if magic != MAGIC {
            return Err(BackupError::NotABackup);
        }
        let mut records = Records::new(stream);
        let version = records.read()?;
        if version != VERSION {
            return Err(BackupError::UnknownFormat(version));
        }
        let manifest: Manifest = records.read()?;
        Ok(Self {
            records,
            has_blocks: manifest.snapshot.is_some(),
            beginning: Some(Vec::new()),
            validator: Validator::default(),
            manifest,
        })
    }

    pub(super) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(super) fn next_block(&mut self) -> Result<Option<Bytes>, BackupError> {
        if !self.has_blocks {
            return Ok(None);
        }
        let Slice(block) = self.records.read()?;
        self.has_blocks = !block.is_empty();
        if let Some(beginning) = &mut self.beginning {
            beginning.extend_from_slice(&block);
            if SnapshotHeader::fits_in(beginning) || !self.has_blocks {
                self.validator = Validator::after_snapshot(beginning, &self.manifest)?;
                self.beginning = None;
            }
        }
        Ok(self.has_blocks.then_some(block))
    }

    /// Reads and discards the rest of the snapshot, verifying its checksums.
    pub(super) fn skip_snapshot(&mut self) -> Result<(), BackupError> {
        while self.next_block()?.is_some() {}
        Ok(())
    }

    /// Returns the library's state before the next entry. The result is valid only after the caller
    /// has read the blocks of the snapshot.
    pub(super) fn state(&self) -> &SnapshotHeader {
        self.validator.state()
    }

    pub(super) fn next_entry(&mut self) -> Result<Option<CheckedEntry>, BackupError> {
        if self.state().last.index >= self.manifest.last.index {
            return Ok(None);
        }
        let entry: LogEntry = self.records.read()?;
        self.validator.check_entry(entry).map(Some)
    }

    /// Reads and verifies the rest of the backup, and checks that no data follows its end.
    pub(super) fn finish(mut self) -> Result<BackupInfo, BackupError> {
        self.skip_snapshot()?;
        while self.next_entry()?.is_some() {}
        self.validator.check_end(&self.manifest)?;
        match self.records.stream.fill_buf().map_err(BackupError::Read)? {
            [] => Ok(BackupInfo::new(self.manifest, self.records.offset)),
            _ => Err(BackupError::Corrupt(self.records.offset)),
        }
    }
}

/// Reads or writes a sequence of records, in which each checksum is seeded with the previous one.
struct Records<S> {
    stream: S,
    /// The offset in the stream at which the last record ends. `checksum` is the checksum of that
    /// record.
    offset: u64,
    checksum: u64,
    buffer: Vec<u8>,
}

impl<S> Records<S> {
    fn new(stream: S) -> Self {
        Self { stream, offset: MAGIC.len() as u64, checksum: 0, buffer: Vec::new() }
    }
}

impl<W: Write> Records<W> {
    fn write(&mut self, value: &impl Serialize) -> Result<(), BackupError> {
        self.buffer.clear();
        self.checksum = record::append(value, self.checksum, &mut self.buffer);
        self.offset += self.buffer.len() as u64;
        self.stream.write_all(&self.buffer).map_err(BackupError::Write)
    }

    fn write_blocks(&mut self, mut content: impl Read) -> Result<(), BackupError> {
        loop {
            let mut block = vec![0; BLOCK_BYTES];
            let length = content.read(&mut block).map_err(BackupError::Directory)?;
            block.truncate(length);
            self.write(&Slice(block.into()))?;
            if length == 0 {
                return Ok(());
            }
        }
    }
}

impl<R: Read> Records<R> {
    fn read<T: DeserializeOwned>(&mut self) -> Result<T, BackupError> {
        self.buffer.clear();
        record::fetch(&mut self.stream, MAX_RECORD_BYTES, &mut self.buffer)
            .map_err(BackupError::Read)?;
        let Record { value, checksum } = record::take(&mut &self.buffer[..], self.checksum)
            .ok_or(BackupError::Corrupt(self.offset))?;
        self.checksum = checksum;
        self.offset += self.buffer.len() as u64;
        Ok(value)
    }
}
