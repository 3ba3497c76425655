//! How long a thread waited for a processor, according to the system.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// In this file, Linux reports how long the calling thread ran, how long it waited to run, and how
/// often it ran.
pub(super) const OF_THIS_THREAD: &str = "/proc/thread-self/schedstat";

/// The shortest time between two reads of the file. Each takes a microsecond.
const PERIOD: Duration = Duration::from_millis(2);

/// How long a thread was ready but did not run, because other threads had the processors or a quota
/// was used up.
#[derive(Debug)]
pub(super) struct RunDelay {
    file: File,
    total: Duration,
    read_at: Duration,
}

impl RunDelay {
    /// Opens such a file. Returns `None` if the system does not provide it.
    pub(super) fn open(path: &Path, now: Duration) -> Option<Self> {
        let file = File::open(path).ok()?;
        let total = read(&file)?;
        Some(Self { file, total, read_at: now })
    }

    /// Returns how much the delay grew since the last read, or zero if that was less than [`PERIOD`] ago.
    pub(super) fn growth(&mut self, now: Duration) -> Duration {
        if now < self.read_at + PERIOD {
            return Duration::ZERO;
        }
        let before = self.total;
        self.total = read(&self.file).unwrap_or(before);
        self.read_at = now;
        self.total.saturating_sub(before)
    }
}

/// Reads the time that the thread has spent waiting for a processor. This is the second of the three numbers in a
/// `schedstat` file, in nanoseconds.
fn read(file: &File) -> Option<Duration> {
    let mut text = [0; 64];
    let length = file.read_at(&mut text, 0).ok()?;
    let text = std::str::from_utf8(text.get(..length)?).ok()?;
    text.split_ascii_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}
