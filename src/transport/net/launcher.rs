//! Runs attempts to connect in the background.

use std::io;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::attempt::{AttemptResult, ConnectAttempt};
use crate::spawn::spawn;
use crate::trace::LogContext;
use crate::transport::ConnectTimeouts;
use crate::wait;

/// How many connection attempts may wait for the standby thread, which runs them when no new thread
/// can be spawned. Further attempts fail, and are retried later.
const CAPACITY: usize = 256;

/// Starts each connection attempt on a thread of its own, so that a slow attempt delays no other.
///
/// Spawning a thread can fail, for example because the application starts a thread for each client
/// and has reached the system's limit. The server must still be able to reconnect in that case. So
/// the launcher starts a standby thread in advance, which runs the attempts that got no thread, one
/// after another. The standby thread exits when the last clone of the launcher is dropped.
#[derive(Clone)]
pub(crate) struct AttemptLauncher {
    standby: Sender<AttemptLaunch>,
    /// Wakes the output thread when an attempt to connect ends.
    notify: Sender<()>,
}

#[derive(Clone)]
struct AttemptLaunch {
    attempt: ConnectAttempt,
    timeouts: ConnectTimeouts,
    log_context: LogContext,
    outcome: Sender<AttemptResult>,
    notify: Sender<()>,
}

impl AttemptLauncher {
    pub(crate) fn new(notify: Sender<()>) -> io::Result<Self> {
        let (standby, launches) = bounded::<AttemptLaunch>(CAPACITY);
        spawn("connect-standby", move || {
            while let Ok(launch) = wait::recv(&launches) {
                launch.run();
            }
        })?;
        Ok(Self { standby, notify })
    }

    /// Starts an attempt, and returns the channel on which its outcome will arrive. If no thread
    /// can be spawned and the standby thread's queue is full, the attempt does not run, and the
    /// returned channel is disconnected.
    pub(super) fn launch(
        &self,
        attempt: ConnectAttempt,
        timeouts: ConnectTimeouts,
    ) -> Receiver<AttemptResult> {
        let (outcome, receiver) = bounded(1);
        let name = format!("connect-{}", attempt.peer);
        let notify = self.notify.clone();
        let launch = AttemptLaunch {
            attempt,
            timeouts,
            log_context: LogContext::current(),
            outcome,
            notify,
        };
        // `spawn` consumes its closure even if it fails, so give it a copy, and keep the original
        // for the standby thread.
        let copy = launch.clone();
        if spawn(&name, move || copy.run()).is_err() {
            // No new thread can be spawned, so let the standby thread connect. If its queue is
            // full, `launch` is dropped. That disconnects `receiver`, which the caller reports as a
            // failure to connect.
            let _ = self.standby.try_send(launch);
        }
        receiver
    }
}

impl AttemptLaunch {
    fn run(self) {
        let outcome = self.log_context.within(|| self.attempt.run(self.timeouts));
        // Sending fails if the server has stopped or has abandoned this attempt. The outcome is not
        // needed in either case.
        let _ = self.outcome.send(outcome);
        let _ = self.notify.try_send(());
    }
}
