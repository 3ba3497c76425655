//! Why a service fails.

use std::any::Any;
use std::fmt;

use thiserror::Error;

use crate::text::{describe_panic, escaped, with_causes};
use crate::{BoxError, Envelope, FinalReport};

/// Why a [`Service`](crate::Service) has failed.
///
/// The message names the first failure by file and line, and says what the stop has lost, as in
/// "the thread at src/main.rs:20 failed: disk full; peer 2 has not acknowledged 3 messages".
#[derive(Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct ServiceError {
    /// The [`StartError`](crate::StartError), or the first error of your code, so that you can
    /// downcast it. `Error::source` does not return it, because the message already includes its
    /// text.
    pub cause: Option<BoxError>,
    /// The final report, with the unacknowledged messages, which you can still save. It is `None`
    /// if the server has not started. Messages that were returned before the closure of `run` ended
    /// are counted in the report, but not included, because they went to
    /// [`on_event`](crate::Service::on_event).
    pub report: Option<Box<FinalReport>>,
    /// The [ordinary](Envelope::is_ordinary) messages that a handler got after the service's first
    /// failure, and on which it failed too. They arrived before the messages in `unread`, and the
    /// handler may have done part of their work.
    ///
    /// The list lacks the message that caused the first failure, and any others that were being
    /// handled at that moment. The service has no copies of those, because until the first failure
    /// it lets the handler be the only owner of a message's bytes.
    pub failed: Vec<Envelope>,
    /// The ordinary messages that have stayed in the inbox, in order. They
    /// are acknowledged, so nobody will send them again.
    pub unread: Vec<Envelope>,
    pub(super) text: String,
}

impl ServiceError {
    pub(super) fn of_start(error: BoxError) -> Self {
        let text = with_causes(&*error);
        Self { text, cause: Some(error), report: None, failed: Vec::new(), unread: Vec::new() }
    }
}

/// Something that stops a service.
pub(super) struct ServiceFailure {
    /// Says which task has failed, and why. The text may quote a client's message, so its control
    /// characters are escaped.
    pub(super) text: String,
    pub(super) cause: Option<BoxError>,
}

impl ServiceFailure {
    pub(super) fn error(who: impl fmt::Display, error: BoxError) -> Self {
        let text = format!("{who} failed: {}", escaped(with_causes(&*error)));
        Self { text, cause: Some(error) }
    }

    pub(super) fn panic(who: impl fmt::Display, payload: &(dyn Any + Send)) -> Self {
        let text = format!("{who} {}", escaped(describe_panic(payload)));
        Self { text, cause: None }
    }
}
