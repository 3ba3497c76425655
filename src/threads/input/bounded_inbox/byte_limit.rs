//! Limits the memory that the envelopes in the inbox keep alive.

use std::collections::VecDeque;

use super::channel::InboxChannel;
use super::drop_checks::DropCheckSchedule;
use crate::time::Time;

/// Limits how many bytes the inbox holds. As long as the inbox is below the limit, it accepts a
/// whole batch or message of any size, so it can exceed the limit.
#[derive(Debug)]
pub(super) struct ByteLimit {
    /// The received batches and single envelopes that count against `limit`. A batch stops counting
    /// when the application reads its last envelope. The entries are sorted in the order in which
    /// they will stop counting.
    buffers: VecDeque<BufferUsage>,
    /// How many bytes the envelopes in the inbox keep in memory. An envelope that arrived in a
    /// batch keeps the whole batch in memory.
    pub(super) bytes: usize,
    limit: usize,
    /// The schedule of the checks for a dropped inbox, or `None` while the application keeps up
    /// with its inbox.
    drop_checks: Option<DropCheckSchedule>,
}

/// The memory of one received payload, which is a batch of messages or a single one. The messages
/// are slices of that memory, so even the smallest one keeps all of it alive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferUsage {
    bytes: usize,
    /// The position of this buffer's last envelope among all envelopes that ever entered the inbox.
    /// For example, 100 means that the buffer stops counting against the byte limit after the
    /// application's 100th read. The value also identifies the buffer, because no two buffers in
    /// the inbox share a position.
    released_after: u64,
}

impl BufferUsage {
    /// Creates the record for a payload of `bytes`, none of whose envelopes is in the inbox yet.
    pub(crate) fn new(bytes: usize) -> Self {
        Self { bytes, released_after: 0 }
    }
}

impl ByteLimit {
    pub(super) fn new(limit: usize) -> Self {
        Self { buffers: VecDeque::new(), bytes: 0, limit, drop_checks: None }
    }

    /// Returns whether envelopes of `buffer` may enter the inbox.
    ///
    /// Once the limit is reached, envelopes may enter in only two cases. In the first, part of
    /// their batch is in the inbox, so the whole batch is already counted. In the second, a
    /// [drop check](DropCheckSchedule) is due, which sends envelopes to find out whether the
    /// application has dropped the inbox.
    pub(super) fn admits(
        &mut self,
        buffer: BufferUsage,
        channel: &InboxChannel,
        now: Time,
    ) -> bool {
        if !self.is_reached(channel) || self.position(buffer).is_some() {
            return true;
        }
        let is_check_due = self.drop_checks.get_or_insert(DropCheckSchedule::FIRST).poll(now);
        is_check_due && self.may_check_for_drop(channel)
    }

    /// Returns whether the inbox would stay within 1.5 times its limit if a message of `bytes`
    /// entered. Only then may a small message bypass the limit: see `BoundedInbox::may_trickle`.
    /// The space from 1.5 times to twice the limit is reserved for the drop checks.
    pub(super) fn admits_trickle(&self, bytes: usize) -> bool {
        (self.bytes + bytes) / 3 <= self.limit / 2
    }

    /// Returns whether the unread envelopes have reached the limit. Returns `false` for an empty
    /// inbox, even if the limit is 0.
    pub(super) fn is_reached(&mut self, channel: &InboxChannel) -> bool {
        if self.bytes >= self.limit {
            self.release(channel.taken());
        }
        self.bytes >= self.limit && !self.buffers.is_empty()
    }

    /// Returns whether memory allows another check of whether the application has dropped the
    /// inbox.
    ///
    /// Each check puts envelopes into an inbox that is already over its byte limit. A dropped inbox
    /// rejects them with an error, but a live inbox grows. So the checks stop at twice the limit,
    /// and a dropped inbox then goes unnoticed. An inbox that holds only one payload always allows
    /// a check, however large that payload is.
    ///
    /// A check is also allowed if the channel already holds its maximum number of envelopes. The
    /// send then fails in any case, and so takes no memory.
    pub(super) fn may_check_for_drop(&self, channel: &InboxChannel) -> bool {
        let has_space = self.bytes < self.limit.saturating_mul(2) || self.buffers.len() == 1;
        has_space || !channel.has_capacity()
    }

    /// Counts `buffer` against the limit until the application has read `entered` envelopes in
    /// total. `entered` is the position of the buffer's newest envelope in the inbox.
    ///
    /// If only some of the buffer's envelopes fit into the inbox, the caller calls this method
    /// again once more of them have entered. The buffer still counts only once.
    pub(super) fn charge(&mut self, buffer: &mut BufferUsage, entered: u64) {
        match self.position(*buffer) {
            Some(index) => {
                self.buffers.remove(index);
            }
            None => self.bytes += buffer.bytes,
        }
        buffer.released_after = entered;
        self.buffers.push_back(*buffer);
    }

    /// Stops counting each buffer whose envelopes the application has all read. `taken` is the
    /// number of envelopes that it has read in total.
    pub(super) fn release(&mut self, taken: u64) {
        while let Some(buffer) = self.buffers.pop_front_if(|buffer| buffer.released_after <= taken)
        {
            self.drop_checks = self.drop_checks.and_then(DropCheckSchedule::after_read);
            self.bytes -= buffer.bytes;
        }
    }

    fn position(&self, buffer: BufferUsage) -> Option<usize> {
        let key = |counted: &BufferUsage| counted.released_after;
        self.buffers.binary_search_by_key(&buffer.released_after, key).ok()
    }
}
