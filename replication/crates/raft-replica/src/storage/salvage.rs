//! Reads the readable beginning of a file even if a later block causes an I/O error. Such an error
//! does not always mean that the disk is broken, because btrfs and ZFS also report a flipped bit in
//! this way.
//!
//! # Invariant
//!
//! **No read error is lost.** To the caller, a file with an unreadable sector looks truncated, but
//! [`Salvage`] remembers the error. A starting server then checks whether the error repeats, and an
//! inspection reports it.

use std::io;

use super::error::{Corruption, OpenError, if_found, is_disk_error};
use super::files::{File, Files, SECTOR};
use super::names::{MemberFiles, Name};

/// Lets recovery continue after read errors, and remembers the first such error for the caller to
/// examine afterwards.
#[derive(Debug, Default)]
pub(super) struct Salvage {
    error: Option<io::Error>,
}

impl Salvage {
    /// Returns the content of a file up to its first unreadable sector, or `None` if the file is
    /// missing.
    pub(super) fn read(&mut self, files: &impl Files, name: &str) -> io::Result<Option<Vec<u8>>> {
        let opened = if_found(files.open(name));
        let file = match self.tolerate(opened)? {
            Some(Some(file)) => file,
            Some(None) => return Ok(None),
            None => return Ok(Some(Vec::new())),
        };
        match self.tolerate(file.read_all())? {
            Some(content) => Ok(Some(content)),
            None => self.read_by_sectors(&file).map(Some),
        }
    }

    fn read_by_sectors(&mut self, file: &impl File) -> io::Result<Vec<u8>> {
        let size = file.size()?;
        let mut content = Vec::new();
        for offset in (0..size).step_by(SECTOR) {
            let length = (size - offset).min(SECTOR as u64);
            match self.tolerate(file.read_range(offset, length))? {
                Some(sector) => content.extend(sector),
                None => break,
            }
        }
        Ok(content)
    }

    /// Turns a disk error such as `EIO` into `Ok(None)`, and remembers it if it is the first. Other
    /// errors, such as a missing permission, are returned unchanged.
    pub(super) fn tolerate<T>(&mut self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_disk_error(&error) => {
                self.error.get_or_insert(error);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Separates corruption from other failures in `verified`, the result of verifying the file
    /// `name`. Returns `Ok(Err(_))` if the file is corrupt or the disk cannot read it, and `Err(_)`
    /// for any other failure, such as a missing permission.
    pub(super) fn find_corruption<T>(
        &mut self,
        files: &MemberFiles<impl Files>,
        name: Name,
        verified: io::Result<T>,
    ) -> io::Result<Result<T, Corruption>> {
        match self.tolerate(verified) {
            Ok(Some(value)) => Ok(Ok(value)),
            Ok(None) => Ok(Err(files.corruption(name, 0))),
            Err(error) => Ok(Err(error.downcast()?)),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn into_error(self) -> Option<io::Error> {
        self.error
    }

    /// Fails if anything was unreadable.
    pub(super) fn require_all(self) -> Result<(), OpenError> {
        match self.error {
            Some(error) => Err(OpenError::Unreadable(error)),
            None => Ok(()),
        }
    }
}
