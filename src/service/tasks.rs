//! Tracks which parts of the application's code are running, so that the stop can wait for them,
//! and name those that are stuck.

use std::fmt;
use std::mem::DropGuard;
use std::panic::Location;
use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use crate::sync::Mutex;

/// A part of the application's code that the service runs, such as a handler or a thread. The log
/// identifies a task by the file and line at which the application passed it to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Task {
    kind: TaskKind,
    location: &'static Location<'static>,
}

/// The role of a task. The log lists stuck tasks in the order of these variants. The closure is
/// last, because it often only waits for another task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskKind {
    /// A loop of `serve`.
    Handler,
    /// A thread of `spawn` or `every`.
    Thread,
    Events,
    BeforeDrain,
    /// The closure of `run`.
    Closure,
}

impl Task {
    #[track_caller]
    pub(super) fn of_caller(kind: TaskKind) -> Self {
        Self { kind, location: Location::caller() }
    }

    pub(super) fn with_kind(self, kind: TaskKind) -> Self {
        Self { kind, ..self }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.kind {
            TaskKind::Closure => "the closure of `run`",
            TaskKind::Handler => "the handler",
            TaskKind::Thread => "the thread",
            TaskKind::Events => "the reader of events",
            TaskKind::BeforeDrain => "`before_drain`",
        };
        write!(f, "{name} at {}:{}", self.location.file(), self.location.line())
    }
}

/// Records which tasks of a service are running, and lets the supervisor wait until that changes.
#[derive(Default)]
pub(super) struct TaskTracker {
    running: Mutex<RunningTasks>,
    changed: Condvar,
}

impl TaskTracker {
    /// Counts a task as running until the returned guard is dropped.
    pub(super) fn enter(&self, task: Task) -> impl Send + use<'_> {
        self.running().0.push(task);
        self.changed.notify_all();
        DropGuard::new(task, |task| self.leave(task))
    }

    fn leave(&self, task: Task) {
        let mut running = self.running();
        if let Some(index) = running.0.iter().position(|other| *other == task) {
            running.0.swap_remove(index);
        }
        self.changed.notify_all();
    }

    pub(super) fn running(&self) -> MutexGuard<'_, RunningTasks> {
        self.running.lock()
    }

    /// Returns the names of the running tasks as text, or `None` if no task is running. The text
    /// lists all of them, because any one may hold a lock for which the others wait.
    pub(super) fn blockers(&self) -> Option<String> {
        let mut tasks = self.running().0.clone();
        tasks.sort();
        let mut names: Vec<String> = tasks.iter().map(Task::to_string).collect();
        names.dedup();
        (!names.is_empty()).then(|| names.join(" and "))
    }

    /// Waits for at most `timeout` until the running tasks satisfy `is_met`. Returns whether they
    /// do.
    pub(super) fn wait(&self, timeout: Duration, is_met: impl Fn(&RunningTasks) -> bool) -> bool {
        let waited = self.changed.wait_timeout_while(self.running(), timeout, |now| !is_met(now));
        let (running, _) = waited.unwrap_or_else(PoisonError::into_inner);
        is_met(&running)
    }
}

/// The tasks that have begun, and not ended yet.
#[derive(Default)]
pub(super) struct RunningTasks(Vec<Task>);

impl RunningTasks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, kind: TaskKind) -> bool {
        self.0.iter().any(|task| task.kind == kind)
    }
}
