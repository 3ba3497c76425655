//! Checks in the background whether the server is ready, so that a probe never waits for the cluster.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;
use raft_replica::{CheckError, Event};

use crate::backend::Backend;
use crate::error::{Context, Error};

/// The pauses after a successful check and after a failed one. Any event of the replica ends a pause.
const PAUSE_WHILE_READY: Duration = Duration::from_secs(1);
const PAUSE_WHILE_NOT_READY: Duration = Duration::from_millis(100);

/// For how long a successful check counts if the next one hangs.
const MAX_AGE: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Readiness(Arc<Mutex<Checks>>);

#[derive(Debug, Default)]
struct Checks {
    ready_until: Option<Instant>,
}

impl Readiness {
    /// Starts a thread, which ends when the replica stops or the result is dropped.
    pub(super) fn follow(backend: &Arc<dyn Backend>) -> Result<Self, Error> {
        let readiness = Self(Arc::default());
        let checks = Arc::downgrade(&readiness.0);
        let events = backend.events();
        let backend = Arc::downgrade(backend);
        let builder = thread::Builder::new().name("service-ready".to_owned());
        let thread = builder.spawn(move || keep_checking(&backend, &events, &checks));
        thread.context("cannot start a thread")?;
        Ok(readiness)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.0.lock().is_ready(Instant::now())
    }
}

impl Checks {
    fn record(&mut self, result: &Result<(), CheckError>, now: Instant) {
        self.ready_until = result.is_ok().then(|| now + MAX_AGE);
    }

    fn is_ready(&self, now: Instant) -> bool {
        self.ready_until.is_some_and(|end| now < end)
    }
}

fn keep_checking(
    backend: &Weak<dyn Backend>,
    events: &Receiver<Event>,
    checks: &Weak<Mutex<Checks>>,
) {
    while let Some(checks) = checks.upgrade() {
        let Some(result) = backend.upgrade().map(|backend| backend.ready()) else {
            return;
        };
        checks.lock().record(&result, Instant::now());

        let pause = if result.is_ok() { PAUSE_WHILE_READY } else { PAUSE_WHILE_NOT_READY };
        if events.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            *checks.lock() = Checks::default();
            return;
        }
        // One check covers all events received so far.
        while events.try_recv().is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_counts_at_once() {
        let now = Instant::now();
        let mut checks = Checks::default();
        checks.record(&Ok(()), now);
        checks.record(&Err(CheckError::Unconfirmed), now);
        assert!(!checks.is_ready(now));
    }

    #[test]
    fn a_success_expires_if_the_next_check_hangs() {
        let now = Instant::now();
        let mut checks = Checks::default();
        checks.record(&Ok(()), now);
        assert!(checks.is_ready(now + PAUSE_WHILE_READY));
        assert!(!checks.is_ready(now + MAX_AGE));
    }
}
