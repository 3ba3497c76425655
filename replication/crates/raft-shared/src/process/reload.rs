//! Reloads files while a server runs: when they change, and at SIGHUP.

use std::fmt::{self, Display};
use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::Duration;

use signal_hook::SigId;
use signal_hook::consts::SIGHUP;
use signal_hook::low_level::{pipe, unregister};

use super::{BoxError, describe};

/// How often the files are read. We poll because notifications such as inotify would miss updates
/// by tools that replace a symbolic link or a whole volume.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many polls in a row may ignore new content because the files are still changing. The limit
/// ensures that an update, such as the revocation of a token, takes effect even if the files never
/// stop changing.
const MAX_SKIPPED_POLLS: u32 = 3;

/// The files from which a value is loaded. `Display` names them for the log, such as
/// `the tokens in /etc/tokens`.
pub trait Source: Display {
    /// The checked content of the files.
    type Value: PartialEq;
    /// Why the files are unusable. It goes to the log, so it must not quote a secret.
    type Error: Into<BoxError>;

    /// Reads and checks the files.
    ///
    /// # Errors
    ///
    /// If they are unusable.
    fn load(&self) -> Result<Self::Value, Self::Error>;

    /// Decides whether a new value may replace the old one.
    ///
    /// # Errors
    ///
    /// If the old value must stay. The next poll asks again.
    fn check_replacement(_old: &Self::Value, _new: &Self::Value) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// The last accepted content of some files. A [`Watcher`] updates it.
pub struct Reloadable<S: Source> {
    source: S,
    /// The value in use. Lock poisoning can be ignored, because the lock is held only to clone or
    /// replace the `Arc`, so it always contains a complete value.
    current: RwLock<Arc<S::Value>>,
}

impl<S: Source> Reloadable<S> {
    /// Loads the first value.
    ///
    /// # Errors
    ///
    /// If the files are unusable.
    pub fn load(source: S) -> Result<Arc<Self>, S::Error> {
        let current = RwLock::new(Arc::new(source.load()?));
        Ok(Arc::new(Self { source, current }))
    }

    /// Returns the value that is in use.
    pub fn current(&self) -> Arc<S::Value> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a watcher that updates this value.
    pub fn watcher(self: &Arc<Self>) -> Watcher<S> {
        Watcher {
            target: Arc::clone(self),
            last_read: Ok(self.current()),
            skipped_polls: 0,
            refusal: None,
        }
    }

    fn replace(&self, new: Arc<S::Value>) -> Result<(), S::Error> {
        S::check_replacement(&self.current(), &new)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }
}

/// Names the files, and does not show their secrets.
impl<S: Source> fmt::Debug for Reloadable<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloadable").field(&format_args!("{}", self.source)).finish()
    }
}

/// Why the files are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// The polling interval elapsed. A tool may be in the middle of writing the files.
    Poll,
    /// The process received SIGHUP, so the files are complete.
    Signal,
}

/// Updates a [`Reloadable`], and logs the outcome.
pub struct Watcher<S: Source> {
    target: Arc<Reloadable<S>>,
    last_read: Result<Arc<S::Value>, String>,
    skipped_polls: u32,
    refusal: Option<String>,
}

impl<S: Source> Watcher<S> {
    /// Reads the files, and uses their content if it is acceptable. Otherwise the old value stays
    /// in use.
    ///
    /// A poll accepts content only when it has read the same content twice in a row, so that it
    /// does not use files that are still being written. Examples are a token whose suffix ` read`
    /// is still missing, and a new certificate whose key has not been written yet. If the files
    /// keep changing for two seconds, the poll uses them anyway.
    pub fn reload(&mut self, trigger: Trigger) {
        let source = &self.target.source;
        let read = source.load().map(Arc::new).map_err(describe);
        let is_stable = read == self.last_read;
        self.last_read.clone_from(&read);
        if trigger == Trigger::Poll && !is_stable && self.skipped_polls < MAX_SKIPPED_POLLS {
            self.skipped_polls += 1;
            return;
        }
        self.skipped_polls = 0;

        // After a poll, log only if something has changed. After SIGHUP, always log the outcome,
        // because the operator who sent the signal is waiting for it.
        let is_asked = trigger == Trigger::Signal;
        let is_changed = read != Ok(self.current());
        let refusal = read.and_then(|new| self.accept(new)).err();
        match &refusal {
            Some(reason) if is_asked || refusal != self.refusal => {
                tracing::warn!("the server keeps the previous version of {source}: {reason}");
            }
            None if is_asked || is_changed || self.refusal.is_some() => {
                tracing::info!("the server has reloaded {source}");
            }
            _ => {}
        }
        self.refusal = refusal;
    }

    /// Returns the value that is in use.
    pub fn current(&self) -> Arc<S::Value> {
        self.target.current()
    }

    /// Returns whether the files on disk were refused, so that an older value is in use.
    pub fn has_failed(&self) -> bool {
        self.refusal.is_some()
    }

    fn accept(&self, new: Arc<S::Value>) -> Result<(), String> {
        if new == self.current() {
            return Ok(());
        }
        self.target.replace(new).map_err(describe)
    }
}

/// A thread that reloads files. Reloading has a thread of its own, because a file system can hang.
/// Dropping this value ends the thread.
#[derive(Debug)]
pub struct Reloader(SigId);

impl Reloader {
    /// Calls `reload` twice per second, and at each SIGHUP.
    ///
    /// # Errors
    ///
    /// If the thread cannot start, or if no file descriptors are left.
    pub fn start(mut reload: impl FnMut(Trigger) + Send + 'static) -> io::Result<Self> {
        let (mut signals, handler) = UnixStream::pair()?;
        signals.set_read_timeout(Some(POLL_INTERVAL))?;
        let reloader = Self(pipe::register(SIGHUP, handler)?);
        thread::Builder::new().name("reload".to_owned()).spawn(move || {
            loop {
                // Each signal writes one byte, and one reload serves all pending signals.
                match signals.read(&mut [0; 64]) {
                    Ok(0) => return,
                    Ok(_) => reload(Trigger::Signal),
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_timeout) => reload(Trigger::Poll),
                }
            }
        })?;
        Ok(reloader)
    }
}

impl Drop for Reloader {
    fn drop(&mut self) {
        // Unregistering the handler closes its end of the socket pair, which ends the thread. It
        // does not restore the default action of SIGHUP, so the signal still does not end the
        // process.
        unregister(self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::num::ParseIntError;

    use super::*;

    /// A file with a number.
    struct File(Cell<&'static str>);

    impl Source for File {
        type Value = u32;
        type Error = ParseIntError;

        fn load(&self) -> Result<u32, ParseIntError> {
            self.0.get().parse()
        }
    }

    impl Display for File {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("the number")
        }
    }

    fn watch(content: &'static str) -> Watcher<File> {
        Reloadable::load(File(Cell::new(content))).unwrap().watcher()
    }

    /// Changes the file, reloads it, and returns the number in use.
    fn reload(watcher: &mut Watcher<File>, content: &'static str, trigger: Trigger) -> u32 {
        watcher.target.source.0.set(content);
        watcher.reload(trigger);
        *watcher.current()
    }

    #[test]
    fn polls_skip_a_file_that_is_being_written() {
        let mut watcher = watch("7");
        for content in ["", "1", "12"] {
            assert_eq!(reload(&mut watcher, content, Trigger::Poll), 7);
            assert!(!watcher.has_failed());
        }
        assert_eq!(reload(&mut watcher, "12", Trigger::Poll), 12);
    }

    #[test]
    fn polls_load_a_file_that_keeps_changing() {
        let mut watcher = watch("0");
        let in_use = ["1", "2", "3", "4", "5", "6", "7", "8"]
            .map(|content| reload(&mut watcher, content, Trigger::Poll));
        assert_eq!(in_use, [0, 0, 0, 4, 4, 4, 4, 8]);
    }

    #[test]
    fn a_signal_reloads_at_once() {
        assert_eq!(reload(&mut watch("7"), "12", Trigger::Signal), 12);
    }

    #[test]
    fn a_refused_file_leaves_the_old_value_and_counts_as_failed_until_it_is_restored() {
        let mut watcher = watch("7");
        assert_eq!(reload(&mut watcher, "twelve", Trigger::Signal), 7);
        assert!(watcher.has_failed());
        assert_eq!(reload(&mut watcher, "7", Trigger::Signal), 7);
        assert!(!watcher.has_failed());
    }
}
