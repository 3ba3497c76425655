//! Connects redb to a volume, or to a view of one.
//!
//! The header and the length stay in memory until redb syncs a header that names a new commit. The volume then commits. Because
//! that is atomic, redb's other syncs have nothing to protect. They would only delay commands, for example when the file grows.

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

/// Keeps the first error of a view, which redb may replace by one of its own.
pub(super) type FirstError = Arc<Mutex<Option<io::Error>>>;

/// The access of one instance of redb to a volume. Revoking it is the only way to end that instance's read transactions.
#[derive(Clone, Debug)]
pub(super) struct VolumeAccess(Arc<RwLock<Option<Arc<Volume>>>>);

impl VolumeAccess {
    /// Waits for the reads and writes in progress, and makes all further ones fail. Returns the volume the first time.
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
    /// redb opens a checkpoint only for writing, but changes nothing except the header.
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

    /// redb shrinks after a commit, so the volume may keep the greater length. redb accepts that, since a crash can cause it.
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
            // redb never recovers from a failed write, and the fence keeps its cause.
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
