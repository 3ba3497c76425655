//! A process's view of the world.

use fastrand::Rng;

use crate::tests::sim::audit::Audit;
use crate::tests::sim::network::SimNetwork;
use crate::tests::sim::plan::Plan;
use crate::time::Time;

/// The parts of the `World` that a process borrows while it runs.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) healed: bool,
    pub(super) plan: &'a Plan,
    pub(super) rng: &'a mut Rng,
    pub(super) network: &'a mut SimNetwork,
    pub(super) audit: &'a mut Audit,
}
