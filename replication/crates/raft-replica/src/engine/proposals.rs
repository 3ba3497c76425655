//! Gets the commands of all processes into the leader's log, exactly once and in order.

mod filter;
mod flow_control;
mod proposer;

pub(super) use self::filter::ProposalFilter;
pub(super) use self::flow_control::{FlowControl, HeldCommands};
pub(super) use self::proposer::Proposer;
