//! How long a thread waited for a processor, according to the system.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use crate::time::Time;

/// The path at which Linux reports the scheduling statistics of the calling thread.
pub(super) const OF_THIS_THREAD: &str = "/proc/thread-self/schedstat";

/// The minimum time between two reads of the `schedstat` file. Without this limit, every wake-up of
/// the thread would spend about a microsecond on a read.
const PERIOD: Duration = Duration::from_millis(10);

/// Measures how long a thread was ready to run but had to wait, because other threads occupied the
/// processors or because the process had used up its CPU quota.
#[derive(Debug)]
pub(super) struct RunDelay {
    file: File,
    total: Duration,
    read_at: Time,
}

impl RunDelay {
    /// Opens the `schedstat` file at `path`. Returns `None` if the system does not provide the
    /// file.
    pub(super) fn open(path: &Path, now: Time) -> Option<Self> {
        let file = File::open(path).ok()?;
        let total = read(&file)?;
        Some(Self { file, total, read_at: now })
    }

    /// Reads Linux's `schedstat` file, and returns how long the thread has waited for a processor
    /// since the previous read. If that was less than [`PERIOD`] ago, returns zero without reading.
    pub(super) fn growth(&mut self, now: Time) -> Duration {
        if now < self.read_at + PERIOD {
            return Duration::ZERO;
        }
        let before = self.total;
        self.total = read(&self.file).unwrap_or(before);
        self.read_at = now;
        self.total.saturating_sub(before)
    }
}

/// Reads the time that the thread has spent waiting for a processor. This is the second of the
/// three numbers in a `schedstat` file, in nanoseconds.
fn read(file: &File) -> Option<Duration> {
    let mut text = [0; 64];
    let length = file.read_at(&mut text, 0).ok()?;
    let text = std::str::from_utf8(text.get(..length)?).ok()?;
    text.split_ascii_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}
