//! The thread that takes the steps of a service's stop, and keeps its deadline.
//!
//! | time of the stop | step, unless all tasks have ended |
//! |---|---|
//! | 0 | starts `before_drain`, and drains once that has ended |
//! | half of the timeout | drains at the latest, and declines the waiting questions |
//! | the timeout | fails the service, and ends the loops of `serve`. The server shuts down by itself |
//! | [`GRACE`] later | names the stuck tasks, and exits the process if the [`Stop`] allows that |

use std::process;
use std::time::{Duration, Instant};

use crossbeam_channel::select;

use crate::service::error::Failure;
use crate::service::shared::Shared;
use crate::service::stop::Stop;
use crate::service::tasks::{Role, Running, Tasks};

/// How long tasks get to end after the deadline has failed their `send` or `ask`. The server needs
/// as long for its last frames.
const GRACE: Duration = Duration::from_secs(1);

/// The longest single wait of a [`Stopwatch`].
const STEP: Duration = Duration::from_millis(100);

/// Returns once the server is drained and all tasks have ended, or are known to be stuck.
pub(super) fn run(shared: &Shared, stop: &Stop, timeout: Duration) {
    select! {
        recv(stop.requested.channel()) -> _ => shared.stopping.open(),
        recv(shared.stopping.channel()) -> _ => {}
    }
    shared.log.stopping(if stop.is_signalled() {
        "stopping; press Ctrl-C to quit at once"
    } else if !stop.is_requested() && shared.closure_ended.is_open() {
        "stopping, because the closure of `run` has ended"
    } else {
        "stopping"
    });

    let mut stopwatch = Stopwatch { tasks: &shared.tasks, elapsed: Duration::ZERO };
    stopwatch.wait(timeout / 2, |running| {
        !running.has(Role::BeforeDrain) || !running.has(Role::Closure)
    });
    shared.server.drain(timeout.saturating_sub(stopwatch.elapsed));
    if stopwatch.wait(timeout / 2, Running::is_empty) {
        return;
    }

    shared.inbox.decline_further_questions();
    // A loop of the application's own reads only the channel, and would miss what a sweep keeps.
    let is_serving = || shared.tasks.running().has(Role::Handler);
    if is_serving() {
        shared.inbox.sweep();
    }
    if stopwatch.wait(timeout, Running::is_empty) {
        return;
    }

    if let Some(blockers) = blockers(shared) {
        let text = format!("the stop has timed out while it waited for {blockers}");
        shared.fail(Failure { text, cause: None });
    }
    if is_serving() {
        shared.inbox.abandon();
    }
    stopwatch.wait(timeout.saturating_add(GRACE), Running::is_empty);
    give_up(shared, stop, stopwatch);
}

/// Deals with the tasks that have outlasted the deadline and the grace period, if there are any.
fn give_up(shared: &Shared, stop: &Stop, mut stopwatch: Stopwatch<'_>) {
    // The closure may be saving the state, and the threads learn of the end only after it.
    let waits_for_closure =
        |running: &Running| running.has(Role::Closure) && !running.has(Role::Handler);
    if waits_for_closure(&shared.tasks.running()) {
        stopwatch.wait(Duration::MAX, |running| !waits_for_closure(running));
        stopwatch.wait(stopwatch.elapsed + GRACE, Running::is_empty);
    }
    let Some(blockers) = blockers(shared) else { return };
    if !stop.owns_process() {
        return shared.log.warn(&format!("is stuck in {blockers}"));
    }
    shared.inbox.abandon();
    let loss = shared.inbox.describe_loss().map(|loss| format!("; {loss}")).unwrap_or_default();
    shared.log.warn(&format!("exits the process, because it is stuck in {blockers}{loss}"));
    process::exit(1);
}

fn blockers(shared: &Shared) -> Option<String> {
    let running = shared.tasks.running();
    if running.is_empty() { None } else { Some(running.blockers()) }
}

/// Measures the time of the stop. Like the server's drain, it leaves out the time during which the
/// process is suspended.
struct Stopwatch<'a> {
    tasks: &'a Tasks,
    elapsed: Duration,
}

impl Stopwatch<'_> {
    /// Waits until a condition is met or the stop has taken `limit`, and returns whether it is met.
    fn wait(&mut self, limit: Duration, is_met: impl Fn(&Running) -> bool) -> bool {
        loop {
            let began = Instant::now();
            let step = STEP.min(limit.saturating_sub(self.elapsed));
            let is_done = self.tasks.wait(step, &is_met);
            // A step that takes much longer than planned contains a suspension.
            self.elapsed += began.elapsed().min(2 * STEP);
            if is_done || self.elapsed >= limit {
                return is_done;
            }
        }
    }
}
