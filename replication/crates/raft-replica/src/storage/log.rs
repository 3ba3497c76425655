//! The log on disk: a chain of checksummed [batches](batch) in preallocated [segments](segment).
//!
//! The [`wal`] appends to the log, the [`history`] reads old entries back for followers that are
//! behind, and the [`notes`] record how far the log was synced.

pub(super) mod batch;
pub(super) mod history;
pub(super) mod notes;
pub(super) mod segment;
pub(super) mod wal;
