//! Decides when and how a server stops.
//!
//! A server moves through the states of [`Lifecycle`] in one direction only. Once it is retiring or
//! stopped, the engine ignores incoming packets and no longer polls its parts, so it sends no
//! packets and begins no jobs.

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
    /// The server is shutting down, and first waits until it has transferred the leadership or the
    /// timer expires.
    Transferring(Timer),
    /// The server was evicted from the cluster, and no longer takes part in it. Before stopping,
    /// the server waits for the log thread to mark the data directory as retired, so that the next
    /// process starts as a new member.
    Retiring(Eviction, Timer),
    Stopped(Stop),
}

impl Lifecycle {
    /// Returns the state in which a server starts. This is normally `Running`. It is `Stopped` if
    /// the program is older than the cluster's version, or if the cluster uses keys and this
    /// process has none. `sessions` must be the session table as it was before the first entry of
    /// `log`.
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

/// Returns the highest cluster version that is known to be committed, judging only by the contents
/// of the log. A starting server uses this to check whether its program is too old, at a time when
/// it does not know the commit index yet.
///
/// The version is raised by a command in the log. While that command is uncommitted, a later leader
/// may still replace it, so it must not keep an old program from starting. The command is certainly
/// committed if a later entry says that the proposer has received the response, because only
/// committed commands get responses. If the log has no such entry, the old program is allowed to
/// start. Should the command turn out to be committed, the applier stops the server before applying
/// it.
fn committed_version(log: &Log, mut sessions: Sessions) -> u32 {
    let mut committed = sessions.version().max(log.membership().first_program_version);
    let mut last_rise: Option<&Command> = None;
    for entry in log.entries_from(log.start().index.next()) {
        let before = sessions.version();
        sessions.apply(&entry.payload);
        if let Payload::Command(command) = &entry.payload
            && sessions.version() > before
        {
            last_rise = Some(command);
        }
        let Some(rise) = last_rise else { continue };
        if sessions.get(rise.session).is_some_and(|session| session.acknowledged >= rise.sequence) {
            committed = rise.body.version;
        }
    }
    committed
}
