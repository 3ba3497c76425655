//! Checks that the library never raises SIGPIPE. Rust programs ignore that signal, but it
//! terminates most programs that are written in other languages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::SIGPIPE;

/// Runs the body of the calling test, and panics if it raises SIGPIPE. This call must be all that
/// the test does.
pub(crate) fn assert_no_sigpipe(body: impl FnOnce()) {
    // No faults are injected. `with_system_faults` serves only to run the test in a process of its
    // own, which receives no signals from other tests.
    harness::with_system_faults(&[], || {
        let was_raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(SIGPIPE, Arc::clone(&was_raised)).unwrap();
        body();
        assert!(!was_raised.load(Ordering::SeqCst), "a write has raised SIGPIPE");
    });
}
