//! Tells a service when to stop.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::service::latch::Latch;

/// Tells a [`Service`](crate::Service) when to stop.
///
/// A running service also requests its stop itself, when it fails or its closure returns. All
/// clones of a `Stop` share their state, so that request stops every service that holds one. A
/// failed start requests no stop. A request cannot be taken back, so a service that you start
/// afterwards needs a new stop.
#[derive(Clone, Default)]
pub struct Stop {
    pub(super) requested: Arc<Latch>,
    /// Whether the `run` of a service with this stop has failed.
    pub(super) has_failed: Arc<AtomicBool>,
    /// Whether a signal has arrived. The signal handler sets this flag, because it cannot safely
    /// open the `requested` latch. `None` if this stop does not handle signals, in which case it
    /// never exits the process either.
    signalled: Option<Arc<AtomicBool>>,
}

impl Stop {
    /// Returns a stop that ignores signals. It has no effect on the rest of the process, so it
    /// suits tests, and programs that handle signals themselves.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a stop that is also requested by SIGINT (Ctrl-C) or SIGTERM. Requires the feature
    /// `signals`, which is on by default.
    ///
    /// **Call this once, in `main`, because it affects the whole process for good:**
    ///
    /// - These signals no longer end the process, even after the service has stopped.
    /// - Ctrl-C exits at once, with 130, if it comes at least a second after the first signal. That
    ///   loses the inbox as a crash does. Other signals after the first are ignored, because
    ///   wrappers such as `timeout` and `npm start` repeat them.
    /// - If a service with this stop [gives up](crate::Service#progress) on stopping gracefully,
    ///   and your code keeps running, the service exits the process. That also ends any other
    ///   service in the process.
    ///
    /// In a container, call it before a slow setup, because process 1 misses the signals that it
    /// does not handle yet. After a signal during the setup, the service does not start.
    ///
    /// # Errors
    ///
    /// If the process is out of threads or file descriptors.
    #[cfg(feature = "signals")]
    #[doc(alias = "SIGTERM", alias = "SIGINT", alias = "ctrl_c")]
    pub fn on_signals() -> std::io::Result<Self> {
        use std::thread;
        use std::time::Duration;

        use signal_hook::consts::{SIGINT, SIGTERM};
        use signal_hook::flag;
        use signal_hook::iterator::Signals;

        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        let signalled = Arc::new(AtomicBool::new(false));
        let may_quit = Arc::new(AtomicBool::new(false));
        flag::register(SIGINT, Arc::clone(&signalled))?;
        flag::register(SIGTERM, Arc::clone(&signalled))?;
        flag::register_conditional_shutdown(SIGINT, 128 + SIGINT, Arc::clone(&may_quit))?;

        let stop = Self { signalled: Some(Arc::clone(&signalled)), ..Self::new() };
        let requester = stop.clone();
        crate::spawn::spawn("service-signals", move || {
            signals.forever().next();
            // Set the flag here too. The signal handler wakes this thread before it sets the flag,
            // so the stop could otherwise begin while `is_signalled` is still `false`.
            signalled.store(true, Ordering::SeqCst);
            requester.request();
            thread::sleep(Duration::from_secs(1));
            may_quit.store(true, Ordering::SeqCst);
        })?;
        Ok(stop)
    }

    /// Begins the stop, and returns at once. You can call this from any thread, and from a handler.
    pub fn request(&self) {
        self.requested.open();
    }

    /// Returns whether the stop has begun, for whatever reason. Use it to cut a long setup short,
    /// or to stop creating work.
    ///
    /// Do not use it to end a thread that empties a queue. The rest of the inbox is handled after
    /// the stop has begun, and can still add to the queue. [`Scope::spawn`](crate::Scope::spawn)
    /// shows how such a thread ends.
    pub fn is_requested(&self) -> bool {
        self.is_signalled() || self.requested.is_open()
    }

    /// Returns a stop that a signal has requested, without touching the signals of the process.
    #[cfg(test)]
    pub(super) fn signalled() -> Self {
        Self { signalled: Some(Arc::new(AtomicBool::new(true))), ..Self::new() }
    }

    pub(super) fn is_signalled(&self) -> bool {
        self.signalled.as_ref().is_some_and(|flag| flag.load(Ordering::SeqCst))
    }

    /// Returns whether a service with this stop may exit the process when its code is stuck. Only a
    /// stop from `on_signals` allows that.
    pub(super) fn owns_process(&self) -> bool {
        self.signalled.is_some()
    }
}

impl fmt::Debug for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stop").field("is_requested", &self.is_requested()).finish_non_exhaustive()
    }
}
