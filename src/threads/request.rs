//! What the handle of a server asks of the output thread.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::message::Envelope;
use crate::threads::drain::Renewal;
use crate::threads::ending::Ending;
use crate::threads::flush::FlushRequest;

/// A request from the application to the output thread. Few of them wait, because a thread that
/// flushes waits for the result, or for at least a second. A service sends at most ten renewals
/// per second, and at most one request of each other kind waits.
#[derive(Debug)]
pub(crate) enum Request {
    Flush(FlushRequest),
    /// Begins a drain. The input thread drops `done` once nothing more can enter the inbox.
    Drain {
        timeout: Duration,
        placeholder: Sender<Envelope>,
        done: Sender<()>,
    },
    RenewDrain(Renewal),
    End(Ending),
    /// The table of calls has work before the thread would look at it again, such as a timeout.
    TimeOutCalls,
    /// Ends both threads at once, as if the process was killed.
    #[cfg(feature = "testing")]
    Abort,
}
