//! SIGINT and SIGTERM shut the program down. SIGHUP reloads its files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{process, thread};

use anyhow::Result;
use crossbeam_channel::{Receiver, Sender, bounded};
use raft_process::STDERR;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

use crate::console::{Exit, warn};
use crate::threads;

/// How long an interrupted program waits for stdout after the linger time.
const STDOUT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request that any thread can make without blocking. One thread waits for it.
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

/// Starts the thread that handles signals.
///
/// The main thread may block on a full pipe, or the server may be finishing beside a slow peer. The
/// program therefore ends without them at the second interrupt, or when the shutdown takes much
/// longer than `linger`.
pub fn watch(shutdown: Trigger, reload: Trigger, linger: Duration) -> Result<()> {
    let is_leaving = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        let status = Exit::Interrupted as i32;
        flag::register_conditional_shutdown(signal, status, Arc::clone(&is_leaving))?;
    }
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

        thread::sleep(linger.saturating_add(STDOUT_TIMEOUT));
        warn(
            "the shutdown takes too long, probably because nothing reads stdout, or a peer is slow",
        );
        STDERR.drain();
        process::exit(Exit::Incomplete as i32)
    })?;
    Ok(())
}
