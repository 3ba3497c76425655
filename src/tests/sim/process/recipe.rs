//! Describes a finite program.

use std::time::Duration;

use crate::id::Pid;
use crate::message::Recipient;
use crate::threads::stop::ending::Ending;

/// What a program does, and how far it has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    pub(crate) recipe: Recipe,
    /// The recipient of the program's messages.
    pub(crate) to: Recipient,
    /// How many messages the program still has to send.
    pub(crate) messages: usize,
    /// The approximate size of the program's largest messages, in bytes.
    pub(crate) largest: u32,
    /// How the program ends the server when its work is done.
    pub(crate) ending: Ending,
    /// The longest time that the program spends on one message.
    pub(crate) slowness: Duration,
    /// Whether the program has done its work. If so, the world does not restart its server.
    pub(crate) is_done: bool,
}

/// When a program considers its work done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    /// The program sends its messages, and then ends at once.
    Source,
    /// The program reads while it sends, drops its outbox, and reads its inbox to the end. With no
    /// messages to send, it is a pure sink.
    Exchange,
    /// The program sends a message for each one that it reads, until `source` has finished. It
    /// shuts down if `source` is lost.
    Worker { source: Pid },
}
