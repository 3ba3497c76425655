//! Runs the simulated network in real time.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::sync::Mutex;
use crate::time::Time;
use crate::transport::memory::network::SimulatedNetwork;
use crate::wait;

/// A shared handle to a simulated network.
///
/// Every access to the network also delivers the frames and fires the timeouts that are due.
/// Between accesses, a timer thread delivers frames and fires timeouts. That thread exits when the
/// last handle is dropped.
#[derive(Clone)]
pub(crate) struct NetworkDriver {
    network: Arc<Mutex<SimulatedNetwork>>,
    start: Instant,
    wake_timer: Sender<()>,
    has_timer: bool,
}

impl NetworkDriver {
    pub(crate) fn start(seed: u64) -> Self {
        let network = Arc::new(Mutex::new(SimulatedNetwork::new(seed)));
        let start = Instant::now();
        let (wake_timer, wake_ups) = bounded(1);
        let shared = Arc::clone(&network);
        let thread = thread::Builder::new().name("network".to_owned());
        let has_timer = thread.spawn(move || run_timer(&shared, start, &wake_ups)).is_ok();
        Self { network, start, wake_timer, has_timer }
    }

    /// Returns an error if the timer thread could not be started.
    pub(crate) fn check(&self) -> io::Result<()> {
        let error = || io::Error::other("the thread of the network could not be started");
        if self.has_timer { Ok(()) } else { Err(error()) }
    }

    /// Calls `change` with the locked network and the current time, and then delivers the frames
    /// and fires the timeouts whose time has come.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut SimulatedNetwork, Time) -> T) -> T {
        let mut network = self.network.lock();
        let before = network.poll_timeout();
        let now = Time::after_start(self.start.elapsed());
        let result = change(&mut network, now);
        while network.deliver(now).is_some() {}
        if network.poll_timeout().is_some_and(|next| before.is_none_or(|before| next < before)) {
            // The next event is now due earlier than the timer thread expects, so wake that thread.
            // If the channel is full, a wake-up is already pending.
            let _ = self.wake_timer.try_send(());
        }
        result
    }
}

impl fmt::Debug for NetworkDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetworkDriver").finish_non_exhaustive()
    }
}

fn run_timer(network: &Mutex<SimulatedNetwork>, start: Instant, wake_ups: &Receiver<()>) {
    let mut timeout = Duration::MAX;
    while wait::recv_timeout(wake_ups, timeout) != Err(RecvTimeoutError::Disconnected) {
        let mut network = network.lock();
        let now = Time::after_start(start.elapsed());
        while network.deliver(now).is_some() {}
        timeout = network.poll_timeout().map_or(Duration::MAX, |at| at.duration_since(now));
    }
}
