//! SIGINT and SIGTERM shut the program down. SIGHUP reloads its files.

use std::time::Duration;
use std::{io, process, thread};

use crossbeam_channel::{Receiver, Sender, bounded};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::console::{Exit, warn};

const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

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
/// The thread itself exits at the second interrupt, since the main thread may block on a full pipe.
pub fn watch(shutdown: Trigger, reload: Trigger) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever() {
            if signal != SIGHUP {
                break;
            }
            reload.fire();
        }
        announce_shutdown();
        shutdown.fire();
        for signal in signals.forever() {
            if signal != SIGHUP {
                break;
            }
        }
        process::exit(Exit::Interrupted as i32)
    })?;
    Ok(())
}

/// Writes in a thread of its own, so that a blocked stderr cannot prevent the shutdown.
fn announce_shutdown() {
    let (done, is_done) = bounded(1);
    // The shutdown goes on, whether or not the message is written.
    let _ = thread::Builder::new().spawn(move || {
        warn("leaving; interrupt again to end at once");
        done.send(())
    });
    let _ = is_done.recv_timeout(STDERR_TIMEOUT);
}
