//! A minimal server for tests that do not need a [`World`](super::world::World), or whose scenario
//! would fail the audit of a `World`.

use crossbeam_channel::unbounded;

use crate::server::assembly::ServerParts;
use crate::tests::fixtures::assemble;
use crate::threads::shared::ServerOptions;
use crate::threads::{input, output};
use crate::time::Time;
use crate::transport::memory::{ArrivalSender, Departures, NetworkRequest};

/// A server with one peer, and a network that has neither faults nor delays.
pub(super) struct Host {
    pub(super) server: ServerParts,
    departures: Departures,
    arrivals: ArrivalSender,
}

impl Host {
    pub(super) fn new(options: ServerOptions, now: Time) -> Self {
        let (server, departures, arrivals) = assemble(options, unbounded(), now);
        Self { server, departures, arrivals }
    }

    /// Runs both threads until they wait, and passes their frames to the peer. Returns what the
    /// output thread does next.
    pub(super) fn run(&mut self, peer: &Self, now: Time) -> output::OutputStep {
        while self.server.input.turn(now).unwrap() == input::InputStep::Again {}
        let mut next = output::OutputStep::Again;
        while next == output::OutputStep::Again {
            next = self.server.output.turn(now);
        }
        for sent in self.departures.try_iter() {
            if let NetworkRequest::Frame(frame) = sent {
                peer.arrivals.put(frame);
            }
        }
        next
    }
}
