//! The channel from the output thread to the input thread.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::id::Pid;
use crate::threads::change::Change;
use crate::threads::ending::Ending;
use crate::transport::Waker;

/// While this many messages wait for the input thread, further refusals are dropped. That is
/// harmless, because the next failed attempt to connect produces a new one.
const MAX_REFUSALS: usize = 64;

/// What the output thread tells the input thread.
pub(crate) enum Control {
    /// The server ends. This comes twice at most: the application drops its outboxes, and then ends
    /// the server.
    End(Ending),
    /// A change of the cluster that the output thread has applied. Only one is under way at a time.
    Change(Change),
    Refusal(Refusal),
}

/// A report that a peer refuses connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) peer: Pid,
    /// How long ago the peer's side closed the last connection.
    pub(crate) refuses_for: Duration,
}

/// Sends to the input thread, and wakes it. Dropping this value tells that thread to end.
pub(crate) struct ControlSender {
    channel: Sender<Control>,
    waker: Box<dyn Waker>,
}

/// Creates the channel. It needs no capacity, because each kind of message has a bound of its own.
pub(crate) fn channel(waker: Box<dyn Waker>) -> (ControlSender, Receiver<Control>) {
    let (channel, receiver) = unbounded();
    (ControlSender { channel, waker }, receiver)
}

impl ControlSender {
    pub(crate) fn send(&self, control: Control) {
        if matches!(control, Control::Refusal(_)) && self.channel.len() >= MAX_REFUSALS {
            return;
        }
        // This fails only if the input thread has failed. A change is then dropped together with
        // its channel `done`, which tells the caller of `reconfigure` that the server has ended.
        let _ = self.channel.send(control);
        self.waker.wake();
    }
}

impl Drop for ControlSender {
    fn drop(&mut self) {
        // Disconnect first, or the input thread could go back to sleep without having noticed.
        let (gone, _) = crossbeam_channel::bounded(0);
        self.channel = gone;
        self.waker.wake();
    }
}
