//! SIGINT and SIGTERM shut the program down. SIGHUP reloads the configuration and the secret key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{process, thread};

use anyhow::Result;
use crossbeam_channel::{Receiver, Sender, bounded};
use raft_terminal::STDERR;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

use crate::console::{Exit, warn};
use crate::threads;

/// After SIGINT or SIGTERM, the program has `--linger` plus this time to shut down, and is then
/// forced to exit. The extra time lets a slow reader of stdout catch up.
const STDOUT_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets any thread request an action, such as a shutdown, without blocking. One thread waits for
/// the requests.
#[derive(Clone)]
pub struct Trigger {
    sender: Sender<()>,
    receiver: Receiver<()>,
}

impl Trigger {
    pub fn new() -> Self {
        let (sender, receiver) = bounded(1);
        Self { sender, receiver }
    }

    pub fn fire(&self) {
        // If the channel is full, the same request is already pending.
        let _ = self.sender.try_send(());
    }

    pub fn fired(&self) -> &Receiver<()> {
        &self.receiver
    }
}

/// Starts the thread that handles signals. The first SIGINT or SIGTERM fires `shutdown`. The
/// returned channel then receives a message too.
///
/// The shutdown can hang if the main thread is stuck writing to a full stdout pipe. The process is
/// therefore forced to exit on a later SIGINT, or after `linger` plus `STDOUT_TIMEOUT`. A later
/// SIGTERM is ignored, because `timeout` sends one to its child and another to the process group.
pub fn watch(shutdown: Trigger, reload: Trigger, linger: Duration) -> Result<Receiver<()>> {
    let signalled = Trigger::new();
    let was_signalled = signalled.fired().clone();
    let is_leaving = Arc::new(AtomicBool::new(false));
    let status = Exit::Interrupted as i32;
    flag::register_conditional_shutdown(SIGINT, status, Arc::clone(&is_leaving))?;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    threads::spawn("signals", move || {
        for signal in signals.forever() {
            if signal != SIGHUP {
                break;
            }
            reload.fire();
        }
        is_leaving.store(true, Ordering::SeqCst);
        warn("leaving; interrupt again to end at once");
        shutdown.fire();
        signalled.fire();

        thread::sleep(linger.saturating_add(STDOUT_TIMEOUT));
        warn("the shutdown takes too long, probably because nothing reads stdout");
        STDERR.drain();
        process::exit(Exit::Incomplete as i32)
    })?;
    Ok(was_signalled)
}
