//! Passes each event to all subscribers.

use std::mem::discriminant;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use parking_lot::Mutex;

use crate::event::Event;

/// How many events can be queued for one subscriber. While its queue is full, the subscriber misses
/// new events.
const CAPACITY: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Events(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    subscribers: Vec<Sender<Event>>,
    /// The events that describe the present state: the latest leader, the latest members, and each
    /// condition that has not been cleared. A new subscriber receives these first.
    current: Vec<Event>,
    is_closed: bool,
}

impl Events {
    pub(crate) fn subscribe(&self) -> Receiver<Event> {
        let (sender, receiver) = bounded(CAPACITY);
        let mut state = self.0.lock();
        if state.is_closed {
            return receiver;
        }
        for event in &state.current {
            offer(&sender, event);
        }
        state.subscribers.push(sender);
        receiver
    }

    pub(crate) fn publish(&self, event: Event) {
        #[cfg(feature = "tracing")]
        super::trace::event(&event);
        let mut state = self.0.lock();
        state.subscribers.retain(|subscriber| offer(subscriber, &event));
        state.current.retain(|earlier| !supersedes(&event, earlier));
        if let Event::Leader(_) | Event::Members(_) | Event::ConditionRaised(_) = event {
            state.current.push(event);
        }
    }

    /// Disconnects the channels of all current and future subscribers.
    pub(super) fn close(&self) {
        *self.0.lock() = State { is_closed: true, ..State::default() };
    }
}

/// Returns whether an event makes an earlier one out of date.
fn supersedes(event: &Event, earlier: &Event) -> bool {
    match (event, earlier) {
        (Event::ConditionCleared(cleared), Event::ConditionRaised(raised)) => cleared == raised,
        (Event::ConditionRaised(_), _) => false,
        _ => discriminant(event) == discriminant(earlier),
    }
}

/// Sends an event to a subscriber, or drops the event if the subscriber's queue is full. Returns
/// `false` only if the subscriber has dropped its receiver.
fn offer(subscriber: &Sender<Event>, event: &Event) -> bool {
    !matches!(subscriber.try_send(event.clone()), Err(TrySendError::Disconnected(_)))
}
