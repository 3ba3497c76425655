//! Checks the claim of a successful flush: each message had entered an inbox by then.
//!
//! Nobody can look into a channel, but an inbox keeps its order. If a process had received `n`
//! envelopes when the flush returned, the message must be among the first `n` that it reads.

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
    /// How many envelopes have entered it.
    entered: usize,
    /// How many of them the application has read.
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
