//! The only reader of a service's events. It passes them to the application, or else logs them.

use crossbeam_channel::select;

use crate::service::log::LogThrottle;
use crate::service::scope::Scope;
use crate::service::tasks::Task;
use crate::{BoxError, Event, ReturnReason};

pub(super) type EventHandler<'env> =
    Box<dyn FnMut(Scope<'_, '_>, Event) -> Result<(), BoxError> + Send + 'env>;

pub(super) struct EventReader<'scope, 'env> {
    scope: Scope<'scope, 'env>,
    task: Task,
    handler: Option<EventHandler<'env>>,
    losses: LogThrottle,
    /// Limits the log lines for `Missed` events, and for `Returned` events that are not losses.
    undelivered: LogThrottle,
}

impl<'scope, 'env> EventReader<'scope, 'env> {
    pub(super) fn new(
        scope: Scope<'scope, 'env>,
        task: Task,
        handler: Option<EventHandler<'env>>,
    ) -> Self {
        let losses = LogThrottle::default();
        let undelivered = LogThrottle::default();
        Self { scope, task, handler, losses, undelivered }
    }

    /// Reads the events until the closure of `run` has ended. Then drops the application's event
    /// handler, because the handler may own the `Sender` of a channel that another task reads to
    /// its end. That task, and so the stop, could otherwise never finish.
    pub(super) fn run(mut self) {
        let shared = self.scope.shared;
        let events = shared.server.events();
        loop {
            select! {
                recv(events) -> event => match event {
                    Ok(event) => self.handle(event),
                    Err(_) => return,
                },
                recv(shared.closure_ended.channel()) -> _ => break,
            }
        }
        // Take only the events that are already queued, because threads that are still sending can
        // cause new events without end.
        for event in events.try_iter().take(events.len()) {
            self.handle(event);
        }
    }

    fn handle(&mut self, event: Event) {
        let scope = self.scope;
        let is_loss = !scope.shared.allows_returned
            && matches!(&event, Event::Returned { envelope, .. } if envelope.is_ordinary());
        if is_loss {
            self.warn_of_loss(&event);
        }
        match &mut self.handler {
            Some(handler) => {
                drop(scope.shared.call_application(self.task, || handler(scope, event)));
            }
            None if is_loss => {}
            None => self.log(&event),
        }
    }

    fn warn_of_loss(&self, event: &Event) {
        let is_peer_away = matches!(
            event,
            Event::Returned { reason: ReturnReason::PeerDown | ReturnReason::InboxClosed, .. }
        );
        let advice = if !is_peer_away {
            ""
        } else if self.scope.shared.stop.is_requested() {
            ". A stop waits only briefly for a peer that is away, so restart one server at a time, \
             and stop senders before their receivers"
        } else {
            ". To wait longer for a peer that is away, raise `Builder::linger`, or set \
             `OnOutage::Wait`"
        };
        if let Some(line) = self.losses.admit(format_args!("is losing messages: {event}{advice}")) {
            self.scope.shared.log.warn(&line);
        }
    }

    fn log(&self, event: &Event) {
        let line = match event {
            // Do not log envelopes with `or_return`, because the application expects them to come
            // back. Otherwise each heartbeat that it sends to a dead peer would cause a line.
            Event::Returned { envelope, .. } if envelope.delivery.never_waits() => None,
            Event::Returned { .. } | Event::Missed { .. } => self.undelivered.admit(event),
            _ => Some(event.to_string()),
        };
        if let Some(line) = line {
            self.scope.shared.log.event(&line);
        }
    }
}
