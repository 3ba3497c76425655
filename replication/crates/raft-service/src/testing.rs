//! Tests a service without threads, sockets and disks. Enable the feature `testing` in your
//! `[dev-dependencies]`.
//!
//! This module re-exports all of [`raft_replica::testing`]. It adds a function that creates a
//! simulation which knows the `check` of your service. The simulation then tries only those
//! [extreme variants](Simulation#extreme-variants) of a command that `check` accepts, since a
//! client could not get any others applied.

use std::fmt::Debug;

pub use raft_replica::testing::*;

use crate::service::Service;

/// Returns a [`Simulation`] of a service. `service` returns the first state, and `command` a random
/// command for a state.
///
/// ```
/// use raft_service::testing::simulation;
/// use raft_service::{Entry, Service, StateMachine};
///
/// #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Cake;
///
/// impl StateMachine for Cake {
///     type Command = u32;
///     type Response = u32;
///
///     fn apply(&mut self, guests: u32, _: &Entry) -> u32 {
///         360 / guests
///     }
/// }
///
/// impl Service for Cake {
///     type Query = ();
///     type Answer = ();
///
///     fn query(&self, (): &()) {}
///
///     // Without this, the simulation reports that the command `0` panics.
///     fn check(guests: &u32) -> Result<(), String> {
///         if *guests == 0 { Err("a cake needs a guest".to_owned()) } else { Ok(()) }
///     }
/// }
///
/// simulation(Cake::default, |_cake, random| random.u32(1..12))
/// #   .seeds(0..10)
///     .run()?;
/// # Ok::<(), raft_service::testing::Failure>(())
/// ```
pub fn simulation<S>(
    service: impl Fn() -> S + 'static,
    command: impl Fn(&S, &mut Rng) -> S::Command + 'static,
) -> Simulation<S>
where
    S: Service<Command: Debug, Response: Debug> + PartialEq + Debug,
{
    Simulation::new(service, command).check(S::check)
}
