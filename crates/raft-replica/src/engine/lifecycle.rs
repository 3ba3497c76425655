//! Decides when and how a server stops.
//!
//! A server moves through the states of [`Lifecycle`] in one direction only. Once it is retiring or stopped, the engine
//! ignores incoming packets and no longer polls its parts, so it sends no packets and begins no jobs.

use std::time::Duration;

use super::packet::Eviction;
use super::settings::Setup;
use super::timer::Timer;
use crate::consensus::Log;
use crate::entry::{Command, Payload};
use crate::machine::{Sessions, TooOld};

/// Why the engine stopped.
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
    /// The server was evicted. It no longer takes part in the cluster, and waits until the log thread has marked its
    /// data directory as retired.
    Retiring(Eviction, Timer),
    Stopped(Stop),
}

impl Lifecycle {
    /// Returns the initial state. That is `Stopped` if the program is older than the cluster's version, or if the
    /// cluster uses keys and this process has none. `sessions` is the session table before the first entry of `log`.
    pub(super) fn start(setup: &Setup, log: &Log, sessions: Sessions) -> Self {
        let cluster = committed_version(log, sessions);
        let has_keys = log.membership().addresses().any(|(_, address)| !address.keys.is_empty());
        if setup.version < cluster {
            Self::Stopped(Stop::TooOld(TooOld { cluster, program: setup.version }))
        } else if has_keys && setup.key.is_none() {
            Self::Stopped(Stop::KeysRequired)
        } else {
            Self::Running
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

/// Returns the highest cluster version that the log alone proves to be committed. A starting server does not know the
/// commit index yet.
///
/// A command that raises the version may still be replaced by a later leader, so an uncommitted one must not keep an
/// old program from starting. The command is known to be committed if a later entry acknowledges its response. Without
/// such an entry, the old program starts, and the applier stops it before it would apply that command.
fn committed_version(log: &Log, mut sessions: Sessions) -> u32 {
    let mut committed = sessions.version().max(log.membership().first_program_version);
    let mut last_rise: Option<&Command> = None;
    for entry in log.entries_from(log.start().index.next()) {
        let before = sessions.version();
        sessions.apply(&entry.payload);
        if let Payload::Command(command) = &entry.payload {
            if sessions.version() > before {
                last_rise = Some(command);
            }
        }
        let Some(rise) = last_rise else { continue };
        if sessions.get(rise.session).is_some_and(|session| session.acknowledged >= rise.sequence) {
            committed = rise.body.version;
        }
    }
    committed
}
