//! Starts the threads of a service.

use std::thread;

use crossbeam_channel::{Sender, bounded};

use crate::{BoxError, wait};

/// A thread that has started, and waits for its work. Dropping this handle without calling `run`
/// ends the thread.
///
/// A service starts its own threads before its server. The server accepts messages as soon as it
/// runs, and they would be lost if a thread then failed to start.
pub(super) struct IdleThread<'scope>(Sender<Box<dyn FnOnce() + Send + 'scope>>);

impl<'scope> IdleThread<'scope> {
    pub(super) fn run(self, work: impl FnOnce() + Send + 'scope) {
        // Sending cannot fail, because the thread is waiting for exactly this one message.
        let _ = self.0.try_send(Box::new(work));
    }
}

/// Starts threads in a [`thread::Scope`]. This trait exists to hide the `'env` lifetime of
/// `thread::Scope<'scope, 'env>`. The service's own `Scope` could not name that lifetime: `Scope`
/// appears in the signature of `Service::run`, but the threads borrow local variables of `run`.
pub(super) trait ThreadSpawner<'scope>: Sync {
    fn start_thread(&'scope self, name: &str) -> Result<IdleThread<'scope>, BoxError>;
}

impl<'scope> ThreadSpawner<'scope> for thread::Scope<'scope, '_> {
    fn start_thread(&'scope self, name: &str) -> Result<IdleThread<'scope>, BoxError> {
        let (sender, receiver) = bounded::<Box<dyn FnOnce() + Send>>(1);
        let run = move || {
            if let Ok(work) = wait::recv(&receiver) {
                work();
            }
        };
        match thread::Builder::new().name(name.to_owned()).spawn_scoped(self, run) {
            Ok(_joined_by_the_scope) => Ok(IdleThread(sender)),
            Err(error) => Err(format!("cannot start a thread: {error}").into()),
        }
    }
}
