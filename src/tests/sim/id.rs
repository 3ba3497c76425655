//! The ids of the simulated processes.

use crate::id::Incarnation;

/// Identifies a process by its incarnation.
pub(super) type ProcessId = u64;

pub(super) fn process_id(incarnation: Incarnation) -> ProcessId {
    incarnation.number().expect("the incarnation has a process").to_wire()
}
