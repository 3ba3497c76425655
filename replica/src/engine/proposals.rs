//! Takes the commands of all processes into the leader's log, each once and in order.

mod admission;
mod proposer;
mod refusal;

pub(crate) use self::refusal::{GateChange, Refusal};
pub(super) use admission::Admission;
pub(super) use proposer::Proposer;
