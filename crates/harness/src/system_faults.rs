//! Faults in the system calls of one test.

use std::{env, thread};

use crate::preload::PreloadedLibrary;
use crate::process::Process;
use crate::programs::command;
use crate::wait::BOUND;

const VARIABLE: &str = "SYSTEM_FAULTS";

/// Runs the body of the calling test in a process whose system calls misbehave. Panics if the body
/// does, or if one of the faults has never occurred.
///
/// Each fault names a call, what happens to it, and to how many percent of the calls:
///
/// ```no_run
/// harness::with_system_faults(&["poll:EINTR:30", "recv:short:10"], || {
///     // Start servers, and check their messages.
/// });
/// ```
///
/// The calls are `write`, `flock`, `gettimeofday`, `poll`, which includes `epoll_wait`, `socket`
/// for IPv6, and `send`, `recv`, `connect` and `accept` on TCP sockets.
///
/// | fault | effect |
/// |---|---|
/// | an errno, such as `EINTR` | the call fails. `EINTR` spares the threads that block signals |
/// | `short` | `send` or `recv` transfers fewer bytes |
/// | `flip` | `recv` flips one of the received bits |
/// | `delay` | the call begins 2 ms late, as if preempted. A later fault in the list can follow |
/// | `back` | `gettimeofday` finds that the clock was set back by another hour |
/// | `public` | `accept` reports that the connection comes from 11.0.0.1 |
///
/// The process is the same test program, with a preloaded library. It runs the calling test again,
/// so this call must be all that the test does.
#[track_caller]
pub fn with_system_faults(faults: &[&str], body: impl FnOnce()) {
    if env::var_os(VARIABLE).is_some() {
        return body();
    }
    let thread = thread::current();
    let test = thread.name().expect("the thread has the name of its test");
    let library = PreloadedLibrary::compile(include_str!("system_faults.c"));
    let mut command = command(env::current_exe().unwrap());
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    command.env(VARIABLE, faults.join(" "));
    library.apply(&mut command);

    let finished = Process::spawn(&mut command).finish_within(10 * BOUND);
    assert_eq!(finished.code, Some(0), "{}", finished.text());
    for fault in faults {
        assert!(finished.stderr.contains(&format!("injected {fault}")), "{fault} never occurred");
    }
}
