//! What the handle of a server asks of the output thread.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::message::Envelope;
use crate::threads::drain::Waits;
use crate::threads::ending::Ending;
use crate::threads::flush::FlushRequest;

/// A request from the application to the output thread. Few of them wait, because a thread that
/// flushes waits for the result, or for at least a second. At most one request of each other kind
/// waits.
#[derive(Debug)]
pub(crate) enum Request {
    Flush(FlushRequest),
    /// Begins a drain. The input thread drops `done` once nothing more can enter the inbox.
    Drain {
        /// `None` leaves the deadline to [`LimitDrain`](Self::LimitDrain).
        timeout: Option<Duration>,
        placeholder: Sender<Envelope>,
        done: Sender<()>,
    },
    /// Asks what a draining server waits for, and says how much time has passed since the last such
    /// request.
    Watch(Duration, Sender<Waits>),
    /// Lets a drain without a fixed deadline time out after this time.
    LimitDrain(Duration),
    End(Ending),
    /// The table of calls has work before the thread would look at it again, such as a timeout.
    TimeOutCalls,
    /// Ends both threads at once, as if the process was killed.
    #[cfg(feature = "testing")]
    Abort,
}
