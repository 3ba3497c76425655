//! The commands of this process that wait for their outcomes.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::histogram::Histogram;
use super::shared::Signal;
use super::slot::Slot;
use crate::entry::EncodedCommand;
use crate::machine::Outcome;

/// How many commands may wait, and how many bytes they may have.
const MAX_COUNT: usize = 1 << 18;
const MAX_BYTES: usize = 128 << 20;

#[derive(Debug, Default)]
pub(crate) struct Commands(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The commands that the engine has not taken yet.
    fresh: Vec<EncodedCommand>,
    /// All commands without an outcome, in order.
    waiting: VecDeque<Waiting>,
    bytes: usize,
    is_closed: bool,
}

#[derive(Debug)]
struct Waiting {
    slot: Arc<Slot>,
    size: usize,
    /// When the command was submitted. Only the first command of a turn has this.
    since: Option<Instant>,
}

/// Why a command was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Busy,
    Stopped,
}

impl Commands {
    pub(crate) fn submit(
        &self,
        command: EncodedCommand,
        engine: &Signal,
    ) -> Result<Arc<Slot>, Rejection> {
        let (slot, size) = (Slot::new(), command.bytes.len());
        let mut state = self.0.lock();
        if state.is_closed {
            return Err(Rejection::Stopped);
        }
        if state.waiting.len() >= MAX_COUNT || state.bytes + size > MAX_BYTES {
            return Err(Rejection::Busy);
        }
        let since = state.fresh.is_empty().then(Instant::now);
        state.waiting.push_back(Waiting { slot: Arc::clone(&slot), size, since });
        state.bytes += size;
        state.fresh.push(command);
        drop(state);
        if since.is_some() {
            engine.notify();
        }
        Ok(slot)
    }

    pub(super) fn take_fresh(&self) -> Vec<EncodedCommand> {
        mem::take(&mut self.0.lock().fresh)
    }

    /// Completes the oldest commands.
    pub(super) fn complete(&self, outcomes: Vec<Outcome>, times: &Histogram) {
        let mut state = self.0.lock();
        let count = outcomes.len().min(state.waiting.len());
        let completed: Vec<Waiting> = state.waiting.drain(..count).collect();
        state.bytes -= completed.iter().map(|waiting| waiting.size).sum::<usize>();
        drop(state);
        for (Waiting { slot, since, .. }, outcome) in completed.into_iter().zip(outcomes) {
            if let Some(since) = since {
                times.add(since.elapsed());
            }
            slot.fill(Some(outcome));
        }
    }

    /// Fails all waiting and later commands.
    pub(super) fn close(&self) {
        let state =
            mem::replace(&mut *self.0.lock(), State { is_closed: true, ..State::default() });
        state.waiting.iter().for_each(|waiting| waiting.slot.fill(None));
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_full_queue_rejects_commands_until_one_is_complete() {
        let (commands, (engine, _)) = (Commands::default(), Signal::new());
        let submit = |size| commands.submit(vec![0; size].into(), &engine);
        let [first, second] = [MAX_BYTES / 2; 2].map(|size| submit(size).unwrap());
        assert_eq!(submit(1).unwrap_err(), Rejection::Busy);
        commands.complete(vec![Outcome::ResponseLost], &Histogram::default());
        assert!(submit(1).is_ok());
        assert_eq!(first.wait(Duration::ZERO), Poll::Ready(Some(Outcome::ResponseLost)));
        assert_eq!(second.wait(Duration::ZERO), Poll::Pending);
        commands.close();
        assert_eq!(second.wait(Duration::MAX), Poll::Ready(None));
        assert_eq!(submit(1).unwrap_err(), Rejection::Stopped);
    }
}
