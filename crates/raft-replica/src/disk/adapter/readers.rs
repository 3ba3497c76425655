//! Notices read transactions that last too long. redb reuses no page while an older transaction is open.

use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use redb::{ReadTransaction, TransactionError};

/// Counts the open reads, grouped by the last checkpoint before their start.
#[derive(Debug, Default)]
pub(super) struct Readers(Mutex<State>);

/// Each open read holds a clone of the ticket that was current at its beginning.
#[derive(Clone, Debug, Default)]
pub(super) struct TransactionTicket(Arc<()>);

#[derive(Debug, Default)]
struct State {
    current: TransactionTicket,
    previous: Weak<()>,
    older: Vec<Weak<()>>,
    /// The transactions whose closures returned, but whose tables the application still holds.
    escaped: Vec<(TransactionTicket, ReadTransaction)>,
}

impl Readers {
    pub(super) fn enter(&self) -> TransactionTicket {
        self.0.lock().current.clone()
    }

    pub(super) fn leave(&self, ticket: TransactionTicket, transaction: ReadTransaction) {
        let mut state = self.0.lock();
        state.escaped.push((ticket, transaction));
        state.close_unused();
    }

    /// Records a commit. Returns the tickets of the reads that may have begun before it.
    pub(super) fn handle_checkpoint(&self) -> Vec<Weak<()>> {
        let mut state = self.0.lock();
        state.close_unused();
        let TransactionTicket(ended) = mem::take(&mut state.current);
        let previous = mem::replace(&mut state.previous, Arc::downgrade(&ended));
        state.older.push(previous);
        state.older.retain(|ticket| ticket.strong_count() > 0);
        let mut earlier = state.older.clone();
        earlier.push(state.previous.clone());
        earlier
    }

    /// Returns whether a read has stayed open during the last two checkpoints.
    pub(super) fn has_old_one(&self) -> bool {
        !self.0.lock().older.is_empty()
    }

    /// Ends the transactions whose tables the application dropped meanwhile.
    pub(super) fn close_unused(&self) {
        self.0.lock().close_unused();
    }
}

impl State {
    fn close_unused(&mut self) {
        for (ticket, transaction) in mem::take(&mut self.escaped) {
            // This is the only error of `close`.
            if let Err(TransactionError::ReadTransactionStillInUse(open)) = transaction.close() {
                self.escaped.push((ticket, *open));
            }
        }
    }
}
