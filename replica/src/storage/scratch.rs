//! A writable copy of a view, which keeps its changes in memory.
//!
//! redb cannot open a file read-only after a crash, and every checkpoint looks like one. An open changes only a few blocks.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, ErrorKind};

use parking_lot::Mutex;

use super::files::File;
use super::volume::View;
use super::volume::blocks::{BLOCK, BLOCK_BYTES, parts};

#[derive(Debug)]
pub(super) struct Scratch {
    view: View,
    changes: Mutex<Changes>,
    /// The first error of the view. It tells a failing disk from a damaged database.
    error: Mutex<Option<io::Error>>,
}

#[derive(Debug)]
struct Changes {
    size: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Scratch {
    pub(super) fn new(view: View) -> Self {
        let changes = Changes { size: view.size(), blocks: BTreeMap::new() };
        Self { view, changes: Mutex::new(changes), error: Mutex::default() }
    }

    pub(super) fn take_error(&self) -> Option<io::Error> {
        self.error.lock().take()
    }

    /// Reads the view. Zeros follow its end.
    fn read_view(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let available = self.view.size().saturating_sub(offset);
        let length = buffer.len().min(usize::try_from(available).unwrap_or(usize::MAX));
        let (inside, beyond) = buffer.split_at_mut(length);
        beyond.fill(0);
        if inside.is_empty() {
            return Ok(());
        }
        self.view.read_at(inside, offset).map_err(|error| {
            let copy = io::Error::other(error.to_string());
            self.error.lock().get_or_insert(error);
            copy
        })
    }
}

impl File for Scratch {
    fn size(&self) -> io::Result<u64> {
        Ok(self.changes.lock().size)
    }

    fn used_bytes(&self) -> io::Result<u64> {
        self.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let changes = self.changes.lock();
        if offset.saturating_add(buffer.len() as u64) > changes.size {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.read_view(buffer, offset)?;
        for part in parts(offset, buffer.len()) {
            if let Some(block) = changes.blocks.get(&part.block) {
                buffer[part.in_buffer].copy_from_slice(&block[part.in_block]);
            }
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        for part in parts(offset, bytes.len()) {
            let block = match changes.blocks.entry(part.block) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let mut block = vec![0; BLOCK];
                    self.read_view(&mut block, part.block * BLOCK_BYTES)?;
                    entry.insert(block)
                }
            };
            block[part.in_block].copy_from_slice(&bytes[part.in_buffer]);
        }
        changes.size = changes.size.max(offset + bytes.len() as u64);
        Ok(())
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.grow(size)
    }

    fn grow(&self, size: u64) -> io::Result<()> {
        self.changes.lock().size = size;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(true)
    }
}
