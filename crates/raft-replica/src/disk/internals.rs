//! Exposes our parser of redb's pages to the fuzz targets in `fuzz/`.

use std::io;

use super::checkpoints::piece;
use super::tree::{self, HEADER_BYTES, PageMap, forgery};
use super::volume::blocks::BLOCK;
use super::volume::{View, Volume};
use crate::storage::{Files, SimulatedDisk};

/// A database in a volume on a simulated disk.
#[derive(Debug)]
pub struct Database(View);

impl Database {
    /// Corrects the checksums in an ordinary redb file, and stores the result in a volume. The file must consist of one
    /// or more whole blocks.
    ///
    /// # Errors
    ///
    /// If the file ends within a block.
    pub fn forge(mut file: Vec<u8>) -> io::Result<Self> {
        forgery::correct_checksums(&mut file);
        Self::store(&file)
    }

    /// Verifies all pages, as the receiver of a transfer does.
    ///
    /// # Errors
    ///
    /// If a page is invalid.
    pub fn check(&self) -> io::Result<()> {
        tree::check(&self.0)
    }

    /// Cuts the database into pieces of this size, as the sender of a transfer does, and joins them again.
    ///
    /// # Errors
    ///
    /// If a page is invalid.
    pub fn copy(&self, piece_bytes: usize) -> io::Result<Self> {
        let view = &self.0;
        let pages = PageMap::new(view)?;
        let mut file = vec![0; usize::try_from(view.length()).map_err(io::Error::other)?];
        for offset in (0..view.length()).step_by(piece_bytes) {
            let length = (view.length() - offset).min(piece_bytes as u64);
            let piece = piece::read(view, &pages, offset, length)?;
            for run in piece::place(&piece, offset)? {
                let start = usize::try_from(run.offset).map_err(io::Error::other)?;
                file[start..][..run.bytes.len()].copy_from_slice(run.bytes);
            }
        }
        Self::store(&file)
    }

    fn store(file: &[u8]) -> io::Result<Self> {
        let directory = SimulatedDisk::new(0).start_process();
        let name = "database";
        let volume = Volume::create(Box::new(directory.create(name)?), directory.path(name))?;
        volume.write(BLOCK as u64, &file[BLOCK..])?;
        volume.commit(&file[..HEADER_BYTES], file.len() as u64)?;
        Ok(Self(volume.freeze(None)))
    }
}
