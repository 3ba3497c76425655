//! Checks in the background whether the server is ready, so that a health check never waits for the
//! cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use raft_replica::Event;

use crate::backend::Backend;
use crate::error::{Context, Error};

/// How long the thread pauses after a successful check, and after a failed check. Any event from
/// the replica ends the pause early.
const PAUSE_WHILE_READY: Duration = Duration::from_secs(1);
const PAUSE_WHILE_NOT_READY: Duration = Duration::from_millis(100);

/// Holds the result of the last readiness check.
///
/// The result never expires, because no fixed lifetime would suit every cluster: the next check can
/// take up to four election timeouts, and the election timeout is configurable.
#[derive(Debug)]
pub(super) struct Readiness(Arc<AtomicBool>);

impl Readiness {
    /// Starts the thread that runs the checks. The thread ends when the replica stops, or when the
    /// returned `Readiness` is dropped.
    pub(super) fn follow(backend: &Arc<dyn Backend>) -> Result<Self, Error> {
        let readiness = Self(Arc::default());
        let result = Arc::downgrade(&readiness.0);
        let events = backend.subscribe();
        let backend = Arc::downgrade(backend);
        let builder = thread::Builder::new().name("service-ready".to_owned());
        let thread = builder.spawn(move || keep_checking(&backend, &events, &result));
        thread.context("cannot start a thread")?;
        Ok(readiness)
    }

    /// Returns whether the last check succeeded and the replica is still live. Liveness is tested
    /// as well because a hung engine thread completes no further checks, which would leave an old
    /// success in place.
    pub(super) fn is_ready(&self, backend: &dyn Backend) -> bool {
        self.0.load(Ordering::Relaxed) && backend.is_live()
    }
}

fn keep_checking(backend: &Weak<dyn Backend>, events: &Receiver<Event>, result: &Weak<AtomicBool>) {
    while let Some(result) = result.upgrade() {
        let Some(is_ready) = backend.upgrade().map(|backend| backend.ready().is_ok()) else {
            return;
        };
        result.store(is_ready, Ordering::Relaxed);

        let pause = if is_ready { PAUSE_WHILE_READY } else { PAUSE_WHILE_NOT_READY };
        if events.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            result.store(false, Ordering::Relaxed);
            return;
        }
        // One check covers all events received so far.
        while events.try_recv().is_ok() {}
    }
}
