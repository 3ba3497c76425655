//! Measures the pauses of this machine. All servers share its cores and its disk, so a pause delays
//! them all.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::Result;
use parking_lot::Mutex;
use replication_lab::disk::durable_directory;

const INTERVAL: Duration = Duration::from_millis(10);

/// Writes to a disk without faults again and again, until it is dropped.
pub struct PauseMeter(Arc<Mutex<Duration>>);

impl PauseMeter {
    pub fn start() -> Result<Self> {
        let file = tempfile::tempfile_in(durable_directory()?)?;
        let longest = Arc::new(Mutex::new(Duration::ZERO));
        let shared = Arc::downgrade(&longest);
        thread::spawn(move || {
            while let Some(longest) = shared.upgrade() {
                let began = Instant::now();
                thread::sleep(INTERVAL);
                // A loop device syncs its image with the metadata, too.
                file.write_all_at(&[1], 0).and_then(|()| file.sync_all()).expect("the disk works");
                let mut longest = longest.lock();
                *longest = (began.elapsed() - INTERVAL).max(*longest);
            }
        });
        Ok(Self(longest))
    }

    /// Returns the time of the longest write since the last call.
    pub fn take_longest(&self) -> Duration {
        mem::take(&mut self.0.lock())
    }
}
