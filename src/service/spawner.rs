//! Starts the threads of a service.

use std::thread;

use crossbeam_channel::{Sender, bounded};

use crate::{BoxError, wait};

/// A thread that has started, and waits for its work. Dropping this ends it.
///
/// A service starts its own threads before its server, because the server at once accepts messages,
/// and a start that failed afterwards would lose them.
pub(super) struct IdleThread<'scope>(Sender<Box<dyn FnOnce() + Send + 'scope>>);

impl<'scope> IdleThread<'scope> {
    pub(super) fn run(self, work: impl FnOnce() + Send + 'scope) {
        // This cannot fail, because the thread waits for this one message.
        let _ = self.0.try_send(Box::new(work));
    }
}

/// A [`thread::Scope`] without its second lifetime. That one covers the local variables of `run`,
/// so it cannot appear in the signature of `run`.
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
