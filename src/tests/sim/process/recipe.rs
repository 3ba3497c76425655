//! Describes a finite program.

use std::time::Duration;

use crate::id::Pid;
use crate::message::Recipient;
use crate::threads::stop::ending::Ending;

/// What a program does, and how far it has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    pub(crate) recipe: Recipe,
    /// Where its messages go.
    pub(crate) to: Recipient,
    /// How many messages it still has to send.
    pub(crate) messages: usize,
    /// The size of its largest messages, in bytes.
    pub(crate) largest: u32,
    /// How it ends the server when its work is done.
    pub(crate) ending: Ending,
    /// The longest time that it spends on one message.
    pub(crate) slowness: Duration,
    /// Whether it has done its work, so that nobody starts it again.
    pub(crate) is_done: bool,
}

/// When a program considers its work done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    /// It sends its messages, and ends at once.
    Source,
    /// The program reads while it sends, drops its outbox, and reads its inbox to the end. With no
    /// messages to send, it is a pure sink.
    Exchange,
    /// The program sends a message for each one that it reads, until `source` has finished. It
    /// shuts down if `source` is lost.
    Worker { source: Pid },
}
