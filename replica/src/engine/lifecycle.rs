//! How a server stops.

use std::time::Duration;

use super::packet::Eviction;
use super::settings::Setup;
use super::timer::Timer;
use crate::consensus::Log;
use crate::machine::{Sessions, TooOld};

/// Why the engine has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stop {
    #[error("the application has shut the server down")]
    Shutdown,
    #[error(transparent)]
    Evicted(Eviction),
    #[error(
        "another process runs with a copy of this data directory; stop it, and never copy a directory"
    )]
    SessionEnded,
    #[error(
        "the cluster uses keys, but the configuration has none; start the server with the current file"
    )]
    KeysRequired,
    #[error(transparent)]
    TooOld(TooOld),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Running,
    /// Waits for the leadership transfer before a shutdown.
    Transferring(Timer),
    /// Takes no more part, and waits until the data directory is marked.
    Retiring(Eviction, Timer),
    Stopped(Stop),
}

impl Lifecycle {
    /// Refuses a process that does not fit its log. `sessions` are those before the first entry.
    pub(super) fn start(setup: &Setup, log: &Log, mut sessions: Sessions) -> Self {
        // Each of these entries may be committed.
        for entry in log.entries_from(log.start().index + 1) {
            sessions.apply(&entry.payload);
        }
        let has_keys = log.membership().addresses().any(|(_, address)| !address.keys.is_empty());
        match sessions.check_version(setup.version) {
            Err(too_old) => Self::Stopped(Stop::TooOld(too_old)),
            Ok(()) if has_keys && setup.key.is_none() => Self::Stopped(Stop::KeysRequired),
            Ok(()) => Self::Running,
        }
    }

    pub(super) fn takes_part(self) -> bool {
        matches!(self, Self::Running | Self::Transferring(_))
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Self::Transferring(timer) | Self::Retiring(_, timer) = self {
            timer.tick(elapsed);
            if timer.has_expired() {
                self.end_waiting();
            }
        }
    }

    pub(super) fn end_waiting(&mut self) {
        match *self {
            Self::Transferring(_) => *self = Self::Stopped(Stop::Shutdown),
            Self::Retiring(eviction, _) => *self = Self::Stopped(Stop::Evicted(eviction)),
            Self::Running | Self::Stopped(_) => {}
        }
    }
}
