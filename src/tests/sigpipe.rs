//! Rust programs ignore SIGPIPE, but it ends most others. So the library must never raise it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::SIGPIPE;

/// Runs the body of the calling test, and panics if it raises SIGPIPE. This call must be all that
/// the test does.
pub(crate) fn assert_no_sigpipe(body: impl FnOnce()) {
    // Even without faults, this gives the test a process that gets no signals of other tests.
    harness::with_system_faults(&[], || {
        let was_raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGPIPE, Arc::clone(&was_raised)).unwrap();
        body();
        assert!(!was_raised.load(Ordering::SeqCst), "a write has raised SIGPIPE");
    });
}
