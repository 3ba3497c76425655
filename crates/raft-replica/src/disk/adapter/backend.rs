//! Connects redb to a volume, or to a view of one.
//!
//! The backend keeps redb's header and the length of the database in memory. When redb syncs and its header names a new
//! commit, the backend commits the volume. All other syncs from redb, such as the one after growing the file, are
//! ignored. They are unnecessary because the volume's commit is atomic, and they would delay commands.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use redb::{BackendError, StorageBackend};

use crate::disk::tree::primary_slot;
use crate::disk::volume::{View, Volume};

#[derive(Debug)]
pub(super) struct Backend {
    pages: Pages,
    header: Mutex<Vec<u8>>,
    length: Mutex<u64>,
}

/// Stores the first error that reading a view has caused. The caller needs this copy, because redb may report a
/// different error of its own instead.
pub(super) type FirstError = Arc<Mutex<Option<io::Error>>>;

/// A revocable handle through which one instance of redb accesses a volume. redb cannot abort a read transaction, so
/// revoking this handle is the only way to stop that instance's reads.
#[derive(Clone, Debug)]
pub(super) struct VolumeAccess(Arc<RwLock<Option<Arc<Volume>>>>);

impl VolumeAccess {
    /// Waits for the reads and writes in progress, and makes all further ones fail. Returns the volume, or `None` if
    /// the access was already revoked.
    pub(super) fn revoke(&self) -> Option<Arc<Volume>> {
        self.0.write().take()
    }

    fn volume(&self) -> io::Result<MappedRwLockReadGuard<'_, Volume>> {
        RwLockReadGuard::try_map(self.0.read(), Option::as_deref).map_err(|_| {
            io::Error::other("the server ended this read, because it needs the disk space")
        })
    }
}

#[derive(Debug)]
enum Pages {
    Volume(VolumeAccess),
    /// A read-only view. redb can open a checkpoint only in read-write mode, but it writes nothing except the header,
    /// which the backend keeps in memory.
    View(View, FirstError),
}

impl Backend {
    pub(super) fn of_volume(volume: Arc<Volume>) -> (Self, VolumeAccess) {
        let header = Mutex::new(volume.header());
        let length = Mutex::new(volume.length());
        let access = VolumeAccess(Arc::new(RwLock::new(Some(volume))));
        (Self { pages: Pages::Volume(access.clone()), header, length }, access)
    }

    pub(super) fn of_view(view: View, first_error: FirstError) -> Self {
        let header = Mutex::new(view.header().to_vec());
        let length = Mutex::new(view.length());
        Self { pages: Pages::View(view, first_error), header, length }
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(*self.length.lock())
    }

    /// Sets the length of the database. The volume records the length only at its next commit. redb shrinks a database
    /// just after a commit, so the volume may still report the old, greater length when it is reopened. redb accepts
    /// that, because a crash just before the shrinking has the same effect on a plain file.
    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        if let Pages::Volume(access) = &self.pages {
            access.volume()?.grow(length)?;
        }
        *self.length.lock() = length;
        Ok(())
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            let header = self.header.lock();
            let bytes = header.get(..buffer.len());
            buffer.copy_from_slice(bytes.ok_or(io::Error::from(ErrorKind::UnexpectedEof))?);
            return Ok(());
        }
        match &self.pages {
            Pages::Volume(access) => Ok(access.volume()?.read(offset, buffer)?),
            Pages::View(view, first_error) => view.read(offset, buffer).map_err(|error| {
                let copy = io::Error::other(error.to_string());
                first_error.lock().get_or_insert(error);
                copy.into()
            }),
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        if offset == 0 {
            bytes.clone_into(&mut self.header.lock());
            return Ok(());
        }
        match &self.pages {
            // redb never recovers from a failed write. Raise the fence, which stores the cause so that later errors can
            // report it.
            Pages::Volume(access) => {
                let volume = access.volume()?;
                Ok(volume.write(offset, bytes).inspect_err(|error| volume.fence(error))?)
            }
            Pages::View(..) => Err(io::Error::from(ErrorKind::ReadOnlyFilesystem).into()),
        }
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let Pages::Volume(access) = &self.pages else { return Ok(()) };
        let volume = access.volume()?;
        let header = self.header.lock();
        if primary_slot(&header) != primary_slot(&volume.header()) {
            let length = *self.length.lock();
            volume.commit(&header, length)?;
        }
        Ok(())
    }
}
