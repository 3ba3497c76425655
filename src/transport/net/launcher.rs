//! Runs attempts to connect in the background.

use std::io;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::attempt::{Attempt, Outcome};
use crate::spawn::spawn;
use crate::trace::Scope;
use crate::transport::Timeouts;

/// How many attempts may wait for the standby thread. Further ones fail, and are repeated later.
const CAPACITY: usize = 256;

/// Starts each attempt on a thread of its own, so that a slow one delays no other.
///
/// A process may reach its limit of threads, for example because it starts one for each client. The
/// attempts then take turns on a standby thread, so that the server can still reconnect. That thread
/// ends with the last clone of the launcher.
#[derive(Clone)]
pub(crate) struct Launcher {
    standby: Sender<Job>,
    /// Wakes the output thread when an attempt ends.
    notify: Sender<()>,
}

#[derive(Clone)]
struct Job {
    attempt: Attempt,
    timeouts: Timeouts,
    scope: Scope,
    outcome: Sender<Outcome>,
    notify: Sender<()>,
}

impl Launcher {
    pub(crate) fn new(notify: Sender<()>) -> io::Result<Self> {
        let (standby, jobs) = bounded::<Job>(CAPACITY);
        spawn("connect-standby", move || {
            for job in jobs {
                job.run();
            }
        })?;
        Ok(Self { standby, notify })
    }

    /// Starts an attempt. If it cannot even wait for the standby thread, the channel is disconnected.
    pub(super) fn launch(&self, attempt: Attempt, timeouts: Timeouts) -> Receiver<Outcome> {
        let (outcome, receiver) = bounded(1);
        let name = format!("connect-{}", attempt.peer);
        let notify = self.notify.clone();
        let job = Job { attempt, timeouts, scope: Scope::current(), outcome, notify };
        // A failed start drops its closure.
        let copy = job.clone();
        if spawn(&name, move || copy.run()).is_err() {
            // A full queue drops the job, which disconnects the channel.
            let _ = self.standby.try_send(job);
        }
        receiver
    }
}

impl Job {
    fn run(self) {
        let outcome = self.scope.within(|| self.attempt.run(self.timeouts));
        // The server may have ended, or started another attempt.
        let _ = self.outcome.send(outcome);
        let _ = self.notify.try_send(());
    }
}
