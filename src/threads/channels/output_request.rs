//! The requests that a server's handles send to the output thread.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::message::Envelope;
use crate::threads::channels::flush::FlushRequest;
use crate::threads::stop::drain::DrainWaits;
use crate::threads::stop::ending::Ending;

/// A request from the application to the output thread.
///
/// Requests cannot pile up quickly. A thread that requests a flush blocks until it gets the result,
/// or for at least a second if the output thread does not answer. Every other kind of request is in
/// the queue at most once at a time.
#[derive(Debug)]
pub(crate) enum OutputRequest {
    Flush(FlushRequest),
    /// Begins a drain. The input thread drops `done` once nothing more can enter the inbox.
    Drain {
        /// The timeout of the drain. With `None`, the drain gets a deadline only from
        /// [`LimitDrain`](Self::LimitDrain).
        timeout: Option<Duration>,
        placeholder: Sender<Envelope>,
        done: Sender<()>,
    },
    /// Asks which peers a draining server waits for. The `Duration` is the time since the previous
    /// request of this kind, and the output thread adds it to the measured waits.
    ReportWaits(Duration, Sender<DrainWaits>),
    /// Sets the deadline of a drain that was started without a timeout. The `Duration` counts from
    /// when the output thread handles the request.
    LimitDrain(Duration),
    End(Ending),
    /// Makes the output thread attend to the table of calls earlier than it had planned, for
    /// example because a new call times out sooner.
    TimeOutCalls,
    /// Ends both threads at once, as if the process was killed.
    #[cfg(feature = "testing")]
    Abort,
}
