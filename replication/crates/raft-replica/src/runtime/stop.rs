//! Records that a server stopped, and why.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::engine::Stop;
use crate::machine::MachineError;
use crate::status::{Condition, ConditionKind};

/// Tells all threads that the server has stopped.
#[derive(Debug, Default)]
pub(crate) struct StopFlag {
    is_set: AtomicBool,
    failure: OnceLock<Failure>,
    /// One end of each socket pair that `socket` has created. Setting the flag closes these ends,
    /// which wakes the threads that poll the other ends.
    sockets: Mutex<Vec<UnixStream>>,
}

/// Why a server stopped by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Engine(#[from] Stop),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(
        "the log cannot be written: {0}; check the data directory and its disk, and start the server again"
    )]
    Log(#[from] io::Error),
    #[error("the network transport of the server has failed: {0}")]
    Network(String),
    #[error("the {0} thread of the server has panicked, which is a bug in this library")]
    Panicked(&'static str),
    #[error("the disk or the state machine hangs, so these threads have not ended: {0}")]
    Blocked(String),
}

impl StopFlag {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    pub(super) fn as_atomic(&self) -> &AtomicBool {
        &self.is_set
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.failure.get()
    }

    /// Returns a status condition that says why the server stopped.
    pub(crate) fn problem(&self) -> Condition {
        let reason = self.failure().map_or_else(|| Stop::Shutdown.to_string(), Failure::to_string);
        Condition::problem(ConditionKind::Stopped, format!("stopped: {reason}"))
    }

    /// Returns a socket that becomes readable when [`set`](Self::set) is next called. A thread that
    /// blocks in the `poll` system call can watch this socket to notice that the server stops.
    pub(crate) fn socket(&self) -> io::Result<UnixStream> {
        let (sender, receiver) = UnixStream::pair()?;
        self.sockets.lock().push(sender);
        Ok(receiver)
    }

    /// Sets the flag, and records the failure in `result`, if any. Only the first failure is kept,
    /// because later ones are its consequences.
    pub(super) fn set(&self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.failure.get_or_init(|| {
                #[cfg(feature = "tracing")]
                super::trace::failure(&failure);
                failure
            });
        }
        self.is_set.store(true, Ordering::Release);
        self.sockets.lock().clear();
    }
}
