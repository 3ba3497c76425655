//! Decides when and how a server stops.
//!
//! A server never returns to an earlier state of [`Lifecycle`]. Once it no longer takes part, the engine ignores packets
//! and polls no part, so it sends nothing and begins no job.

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
    /// No longer takes part in the cluster, and waits until the data directory is marked.
    Retiring(Eviction, Timer),
    Stopped(Stop),
}

impl Lifecycle {
    /// Refuses a process that is incompatible with its log. `sessions` are the sessions before the first entry.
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

/// Returns the version that the log itself shows to be committed.
///
/// A later leader may replace an uncommitted rise, so that must not lock an old program out. A rise is committed if its
/// proposer acknowledged the response. After any other rise, the program stops before it applies that entry.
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
