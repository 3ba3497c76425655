//! The channel from the output thread to the input thread.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::id::Pid;
use crate::threads::config_change::ConfigChange;
use crate::threads::stop::ending::Ending;
use crate::transport::InputWaker;

/// While the channel to the input thread holds this many messages, further reports of refused
/// connections are dropped. That is harmless, because the next refused attempt is reported again.
const MAX_REFUSED_REPORTS: usize = 64;

/// What the output thread tells the input thread.
pub(crate) enum InputCommand {
    /// Begins a drain. The application's call of `drain` blocks until the input thread drops the
    /// enclosed sender.
    Drain(Sender<()>),
    /// The server is ending. The input thread can get this twice: first when the application drops
    /// its last outbox, and again when the application ends the server, for example with `finish`.
    End(Ending),
    /// A configuration change that the output thread has already applied. Only one change is in
    /// progress at a time.
    ConfigChange(ConfigChange),
    ConnectionRefused(RefusingPeer),
}

/// A report that a peer refuses connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RefusingPeer {
    pub(crate) peer: Pid,
    /// How long the peer has been refusing connections without interruption.
    pub(crate) refuses_for: Duration,
}

/// Sends messages to the input thread, and wakes it for each one. Dropping this sender tells the
/// input thread to exit.
pub(crate) struct InputCommandSender {
    channel: Sender<InputCommand>,
    waker: Box<dyn InputWaker>,
}

/// Creates the channel to the input thread. The channel needs no bound, because only a few messages
/// can be pending. The server drains once, announces its end at most twice, and changes its
/// configuration one change at a time. `MAX_REFUSED_REPORTS` limits the reports of refused
/// connections.
pub(crate) fn channel(waker: Box<dyn InputWaker>) -> (InputCommandSender, Receiver<InputCommand>) {
    let (channel, receiver) = unbounded();
    (InputCommandSender { channel, waker }, receiver)
}

impl InputCommandSender {
    pub(crate) fn send(&self, command: InputCommand) {
        if matches!(command, InputCommand::ConnectionRefused(_))
            && self.channel.len() >= MAX_REFUSED_REPORTS
        {
            return;
        }
        // Sending fails only if the input thread has failed. A `ConfigChange` is then dropped,
        // which disconnects its `done` channel and so tells the caller of `reconfigure` that the
        // server has ended.
        let _ = self.channel.send(command);
        self.waker.wake();
    }
}

impl Drop for InputCommandSender {
    fn drop(&mut self) {
        // The input thread exits when it finds the channel disconnected. So drop the sender, by
        // replacing it with a dummy, before waking the thread, or it could go back to sleep.
        let (gone, _) = crossbeam_channel::bounded(0);
        self.channel = gone;
        self.waker.wake();
    }
}
