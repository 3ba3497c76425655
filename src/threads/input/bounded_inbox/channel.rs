//! The channel behind the inbox: how much the application has read, and how a drain ends it.

use std::collections::VecDeque;
use std::time::Duration;

use crossbeam_channel::{Select, SendTimeoutError, Sender, TrySendError, bounded};

use crate::message::Envelope;
use crate::threads::timing::back_off::back_off;

/// The result of sending one envelope.
pub(super) type SendResult = Result<(), TrySendError<Envelope>>;

/// The sending end of the inbox's channel, which also tracks how many envelopes the application has
/// read. The channel does not signal a read, so this type counts the envelopes that have entered,
/// and subtracts those that the channel still holds.
#[derive(Debug)]
pub(crate) struct InboxChannel {
    sender: Sender<Envelope>,
    entered: u64,
    /// The positions of the envelopes that are not ordinary messages, such as questions. Leaving
    /// these unread does not count as a loss. An envelope's position is the value of `entered` just
    /// after it was sent.
    pub(super) expendable: VecDeque<u64>,
    is_draining: bool,
}

impl InboxChannel {
    pub(super) fn new(sender: Sender<Envelope>) -> Self {
        Self { sender, entered: 0, expendable: VecDeque::new(), is_draining: false }
    }

    #[inline]
    pub(super) fn send(&mut self, envelope: Envelope) -> SendResult {
        let sent = self.sender.try_send(envelope);
        self.entered += u64::from(sent.is_ok());
        sent
    }

    /// Works like [`send`](Self::send), but waits up to `timeout` for space.
    pub(super) fn send_within(&mut self, envelope: Envelope, timeout: Duration) -> SendResult {
        if timeout.is_zero() {
            return self.send(envelope);
        }
        self.sender.send_timeout(envelope, timeout).map_err(|error| match error {
            SendTimeoutError::Timeout(envelope) => TrySendError::Full(envelope),
            SendTimeoutError::Disconnected(envelope) => TrySendError::Disconnected(envelope),
        })?;
        self.entered += 1;
        Ok(())
    }

    /// Removes from `expendable` the envelopes that the application has read. Returns how many
    /// envelopes it has read in total, as [`taken`](Self::taken) does.
    pub(super) fn forget_taken(&mut self) -> u64 {
        let taken = self.taken();
        while self.expendable.pop_front_if(|position| *position <= taken).is_some() {}
        taken
    }

    /// Returns how many envelopes the application has ever read.
    pub(super) fn taken(&self) -> u64 {
        self.entered - self.len() as u64
    }

    /// Begins a drain, after which no more envelopes enter. The inbox acts as if it were full, so
    /// answers, which bypass it, still reach their calls.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Disconnects the channel of a draining inbox once it is empty, which ends the application's
    /// receive loop. Disconnecting earlier would leave the server unable to count the unread
    /// messages.
    ///
    /// Returns whether to call this method again soon, because nothing signals that a channel has
    /// become empty.
    pub(crate) fn poll_drain(&mut self) -> bool {
        if !self.is_draining {
            return false;
        }
        let is_empty = self.sender.is_empty();
        if is_empty {
            let (disconnected, _) = bounded(0);
            self.sender = disconnected;
        }
        !is_empty
    }

    /// Returns how many ordinary messages the application has not read.
    pub(crate) fn unread_ordinary(&self) -> u64 {
        let taken = self.taken();
        let expendable = self.expendable.iter().filter(|position| **position > taken);
        self.entered - taken - expendable.count() as u64
    }

    /// Returns how many envelopes ever entered the channel.
    pub(crate) fn entered(&self) -> u64 {
        self.entered
    }

    /// Returns whether the capacity is zero, so that each envelope passes directly to a reader.
    pub(crate) fn is_rendezvous(&self) -> bool {
        self.sender.capacity() == Some(0)
    }

    /// Returns how many envelopes are still waiting for the application.
    pub(crate) fn len(&self) -> usize {
        self.sender.len()
    }

    pub(crate) fn has_capacity(&self) -> bool {
        !self.sender.is_full()
    }

    /// Blocks until the channel has space, the application drops the inbox, or `timeout` passes. If
    /// the application is reading quickly, this method first waits briefly for half of the channel
    /// to become free, which reduces contention.
    pub(crate) fn wait_for_capacity(&self, timeout: Duration) {
        let capacity = self.sender.capacity().unwrap_or_default();
        back_off(|| capacity.saturating_sub(self.sender.len()), capacity / 2);
        // The result of the wait can be ignored, because the next attempt to send will show whether
        // there is space or whether the inbox was dropped.
        let mut select = Select::new();
        select.send(&self.sender);
        let _ = select.ready_timeout(timeout);
    }
}
