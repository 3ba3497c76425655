//! Detects read transactions that stay open for too long. They make the file grow, because redb cannot reuse a freed
//! page while a transaction that began before the page was freed is still open.

use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use redb::{ReadTransaction, TransactionError};

/// Tracks the open read transactions, grouped by the checkpoint that was the latest when each one began.
#[derive(Debug, Default)]
pub(super) struct Readers(Mutex<State>);

/// A reference-counted token that stands for the period between two checkpoints. Each open read transaction holds a
/// clone of the ticket of the period in which it began, so the count shows whether any of them is still open.
#[derive(Clone, Debug, Default)]
pub(super) struct TransactionTicket(Arc<()>);

#[derive(Debug, Default)]
struct State {
    current: TransactionTicket,
    previous: Weak<()>,
    older: Vec<Weak<()>>,
    /// The transactions that cannot be closed yet: the application's read closure has returned, but the application
    /// still holds a table that it opened in the transaction.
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

    /// Records that a checkpoint was committed. Returns the tickets of the read transactions that may have begun before
    /// that checkpoint.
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

    /// Closes each transaction that was kept open only because the application held one of its tables, if the
    /// application has since dropped those tables.
    pub(super) fn close_unused(&self) {
        self.0.lock().close_unused();
    }
}

impl State {
    fn close_unused(&mut self) {
        for (ticket, transaction) in mem::take(&mut self.escaped) {
            // Keep the transaction if one of its tables is still in use. `close` cannot fail for any other reason.
            if let Err(TransactionError::ReadTransactionStillInUse(open)) = transaction.close() {
                self.escaped.push((ticket, *open));
            }
        }
    }
}
