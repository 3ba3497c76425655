//! Checks what a successful flush claims: each flushed message had entered an inbox by the time the
//! flush returned.
//!
//! The audit cannot look into a channel, but it can rely on the inbox's order. Suppose that `n`
//! envelopes had entered the inbox of a process when the flush returned. The flushed message must
//! then be among the first `n` envelopes that the process reads.

use std::collections::BTreeMap;

use crate::tests::sim::id::ProcessId;
use crate::tests::sim::message::Record;

/// The inboxes of all processes.
#[derive(Default)]
pub(crate) struct FlushAudit {
    inboxes: BTreeMap<ProcessId, Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// How many envelopes have entered the inbox.
    entered: usize,
    /// How many envelopes the application has taken out of the inbox.
    read: usize,
    /// The unread messages that a flush has confirmed, each with the value of `entered` at the time
    /// of that flush.
    confirmed: BTreeMap<Record, usize>,
}

impl FlushAudit {
    /// Records how many envelopes the inbox of a process holds.
    pub(crate) fn record_unread(&mut self, process: ProcessId, unread: usize) {
        let inbox = self.inboxes.entry(process).or_default();
        inbox.entered = inbox.read + unread;
    }

    pub(crate) fn handle_read(&mut self, process: ProcessId, record: Record) {
        let inbox = self.inboxes.entry(process).or_default();
        inbox.read += 1;
        inbox.confirmed.remove(&record);
        inbox.check();
    }

    /// Records that, according to a flush, this unread message is in the inbox of the process.
    pub(crate) fn confirm(&mut self, process: ProcessId, record: Record) {
        let inbox = self.inboxes.entry(process).or_default();
        inbox.confirmed.entry(record).or_insert(inbox.entered);
        inbox.check();
    }
}

impl Inbox {
    fn check(&self) {
        for (record, entered) in &self.confirmed {
            assert!(self.read < *entered, "flush: {record:?} had not entered the inbox");
        }
    }
}
