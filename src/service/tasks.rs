//! Tracks which parts of the application's code are running, so that the stop can wait for them,
//! and name those that are stuck.

use std::fmt;
use std::panic::Location;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A part of the application's code, and the call that has passed it to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Task {
    role: Role,
    place: &'static Location<'static>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The closure of `run`.
    Closure,
    /// A loop of `serve`.
    Handler,
    /// A thread of `spawn` or `every`.
    Thread,
    Events,
    BeforeDrain,
}

impl Task {
    #[track_caller]
    pub(super) fn of_caller(role: Role) -> Self {
        Self { role, place: Location::caller() }
    }

    pub(super) fn with_role(self, role: Role) -> Self {
        Self { role, ..self }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.role {
            Role::Closure => "the closure of `run`",
            Role::Handler => "the handler",
            Role::Thread => "the thread",
            Role::Events => "the reader of events",
            Role::BeforeDrain => "`before_drain`",
        };
        write!(f, "{name} at {}:{}", self.place.file(), self.place.line())
    }
}

/// The tasks of a service, for whose changes the supervisor can wait.
#[derive(Default)]
pub(super) struct Tasks {
    running: Mutex<Running>,
    changed: Condvar,
}

impl Tasks {
    /// Counts a task as running until the returned entry is dropped.
    pub(super) fn enter(&self, task: Task) -> Entry<'_> {
        self.running().0.push(task);
        self.changed.notify_all();
        Entry { tasks: self, task }
    }

    pub(super) fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for at most `timeout` until a condition is met, and returns whether it is.
    pub(super) fn wait(&self, timeout: Duration, is_met: impl Fn(&Running) -> bool) -> bool {
        let waited = self.changed.wait_timeout_while(self.running(), timeout, |now| !is_met(now));
        let (running, _) = waited.unwrap_or_else(PoisonError::into_inner);
        is_met(&running)
    }
}

/// The tasks that have begun, and not ended yet.
#[derive(Default)]
pub(super) struct Running(Vec<Task>);

impl Running {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, role: Role) -> bool {
        self.0.iter().any(|task| task.role == role)
    }

    /// Names the tasks that hold up the stop. The closure waits for its handlers, and the threads
    /// wait for the closure, so only the first of these three groups is to blame.
    pub(super) fn blockers(&self) -> String {
        let first = [Role::Handler, Role::Closure].into_iter().find(|role| self.has(*role));
        let blockers = self.0.iter().filter(|task| first.is_none_or(|role| task.role == role));
        let mut names: Vec<String> = blockers.map(Task::to_string).collect();
        names.sort();
        names.dedup();
        names.join(" and ")
    }
}

/// Ends its task when it is dropped.
pub(super) struct Entry<'a> {
    tasks: &'a Tasks,
    task: Task,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut running = self.tasks.running();
        if let Some(index) = running.0.iter().position(|task| *task == self.task) {
            running.0.swap_remove(index);
        }
        self.tasks.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stop_blames_the_handlers_then_the_closure_and_then_the_threads() {
        let handler = Task::of_caller(Role::Handler);
        let closure = Task::of_caller(Role::Closure);
        let thread = Task::of_caller(Role::Thread);
        let tasks = Tasks::default();
        let _thread = tasks.enter(thread);
        let in_closure = tasks.enter(closure);
        let in_handlers = [tasks.enter(handler), tasks.enter(handler)];

        assert_eq!(tasks.running().blockers(), handler.to_string());
        drop(in_handlers);
        assert_eq!(tasks.running().blockers(), closure.to_string());
        drop(in_closure);
        assert_eq!(tasks.running().blockers(), thread.to_string());
    }
}
