//! Checks in the background whether the server is ready, so that a probe never waits for the cluster.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;
use raft_replica::Event;

use crate::backend::Backend;
use crate::error::{Context, Error};

/// The pauses after a successful check and after a failed one. Any event of the replica ends a pause.
const PAUSE_WHILE_READY: Duration = Duration::from_secs(1);
const PAUSE_WHILE_NOT_READY: Duration = Duration::from_millis(100);

/// For how long a successful check counts if the next one hangs.
const MAX_AGE: Duration = Duration::from_secs(4);

/// When the latest check has ended, if it has succeeded.
type Confirmation = Mutex<Option<Instant>>;

#[derive(Debug)]
pub(super) struct Readiness(Arc<Confirmation>);

impl Readiness {
    /// Starts a thread, which ends when the replica stops or the result is dropped.
    pub(super) fn follow(backend: &Arc<dyn Backend>) -> Result<Self, Error> {
        let readiness = Self(Arc::default());
        let confirmation = Arc::downgrade(&readiness.0);
        let events = backend.events();
        let backend = Arc::downgrade(backend);
        let builder = thread::Builder::new().name("service-ready".to_owned());
        let thread = builder.spawn(move || keep_checking(&backend, &events, &confirmation));
        thread.context("cannot start a thread")?;
        Ok(readiness)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.0.lock().is_some_and(|confirmed| confirmed.elapsed() < MAX_AGE)
    }
}

fn keep_checking(
    backend: &Weak<dyn Backend>,
    events: &Receiver<Event>,
    confirmation: &Weak<Confirmation>,
) {
    while let Some(confirmation) = confirmation.upgrade() {
        let is_ready = backend.upgrade().is_some_and(|backend| backend.is_ready());
        *confirmation.lock() = is_ready.then(Instant::now);

        let pause = if is_ready { PAUSE_WHILE_READY } else { PAUSE_WHILE_NOT_READY };
        if events.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            *confirmation.lock() = None;
            return;
        }
        // One check covers all events that have arrived.
        while events.try_recv().is_ok() {}
    }
}
