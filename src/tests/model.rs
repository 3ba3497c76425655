//! Checks every state that two servers can reach, within a small scope.
//!
//! One server sends, and its peer acknowledges. Each can restart once or be partitioned, and the
//! sender can end in any way. A partition lasts until the other server counts as down or the
//! connection is replaced. The receiver can also discard payloads that it has already reported as
//! arrived.
//!
//! The network holds the last few frames of each direction, and can lose, delay or repeat any of
//! them. States contain no times, so each timer can fire at any moment. In some scopes, a link can
//! also *leap* (skip sequence numbers, see `link/outgoing/leaps.rs`) at any moment. Each process
//! leaps at most once, which keeps the number of states finite.
//!
//! Each step is one turn of one thread, run by the production code:
//! [`OutputThread::turn`](crate::threads::output::OutputThread) or
//! [`InputThread::turn`](crate::threads::input::InputThread). The channels are real, and the memory
//! transport carries the frames. Because threads can neither be copied nor compared, a state holds
//! their data and the contents of the channels as values ([`server`]). For each step, the threads
//! are built from these values, run one turn, and are converted back.

mod audit;
mod cache;
mod interned;
mod recovery;
mod scope;
mod server;
mod state;
mod threads;

use std::time::Duration;

use stateright::{Checker, Model, Property};

use crate::tests::fixtures::process;
use crate::tests::model::cache::Cache;
use crate::tests::model::scope::{Faults, HEARTBEAT, PEER_TIMEOUT, RECONNECT_TIMEOUT, Scope, Side};
use crate::tests::model::server::{Server, Turn};
use crate::tests::model::state::{Action, Search, State};
use crate::threads::stop::ending::Ending;
use crate::time::Time;

/// The time after which a delayed acknowledgement is due.
const ACK_DELAY: Duration = Duration::from_millis(10);

impl Search {
    /// Returns the steps that a server can take without a fault.
    fn steps(&self, side: Side, state: &State) -> Vec<Action> {
        let server = &state.servers[side];
        let mut actions = Vec::new();
        if side == Side::Sender && server.is_open() && state.audit.pushed < self.scope.envelopes {
            actions.push(Action::Push);
        }
        if !server.inbox.is_empty() {
            actions.push(Action::Read);
        }
        if self.scope.leaps == Some(side.other()) && server.clock == Time::START {
            actions.push(Action::Tick);
        }
        if let Some(output) = &server.output {
            actions.push(Action::Run(Turn::Output, Duration::ZERO));
            actions.push(Action::Run(Turn::Output, HEARTBEAT));
            if output.ending.is_some() {
                actions.push(Action::Run(Turn::Output, self.scope.linger));
            }
        }
        if server.input.is_some() {
            actions.push(Action::Run(Turn::Input, ACK_DELAY));
            actions.extend(deliveries(side, state, Duration::ZERO));
        }
        actions
    }

    /// Returns the faults that can happen to a server.
    fn faults(&self, side: Side, state: &State) -> Vec<Action> {
        match (self.scope.faults, side) {
            _ if state.faulted[side] || !state.servers[side].is_open() => Vec::new(),
            (Faults::Leaving, Side::Sender) => {
                [Ending::Leave, Ending::Finish, Ending::Drop, Ending::Shutdown]
                    .map(Action::End)
                    .into()
            }
            (Faults::LateFrame, Side::Receiver) => deliveries(side, state, PEER_TIMEOUT),
            (Faults::Restarts | Faults::Leaving | Faults::LateFrame, _) => vec![Action::Restart],
            (Faults::Removal, Side::Receiver) => vec![Action::RemoveAndAdd],
            (Faults::Removal, Side::Sender) => Vec::new(),
            (Faults::Partitions, _) => {
                vec![
                    Action::Run(Turn::Output, RECONNECT_TIMEOUT),
                    Action::Run(Turn::Input, PEER_TIMEOUT),
                ]
            }
        }
    }
}

/// Returns one action for each frame that is in flight to the server `to`. The action delivers that
/// frame.
fn deliveries(to: Side, state: &State, after: Duration) -> Vec<Action> {
    let frames = state.in_flight[to.other()].iter().cloned();
    frames.map(|frame| Action::Run(Turn::Deliver(frame), after)).collect()
}

impl Model for Search {
    type State = State;
    type Action = (Side, Action);

    fn init_states(&self) -> Vec<State> {
        let start = |side| self.cache.intern(Server::start(side, process(1), &self.scope));
        vec![State::new(Side::BOTH.map(start))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for side in Side::BOTH {
            let possible = self.steps(side, state).into_iter().chain(self.faults(side, state));
            actions.extend(possible.map(|action| (side, action)));
        }
    }

    fn next_state(&self, state: &State, (side, action): Self::Action) -> Option<State> {
        let mut next = state.clone();
        next.apply(side, action, self);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("safety", |_, state: &State| state.audit.violation.is_none()),
            Property::always("liveness", |search: &Self, state: &State| {
                search.cache.recovers(&state.servers, &state.audit, &search.scope)
            }),
            Property::sometimes("all acknowledged after all faults", |search, state: &State| {
                let [sender, receiver] = state.faulted;
                let left = state.servers[Side::Sender].output.is_none();
                let is_sender_done = sender || left || search.scope.faults == Faults::Removal;
                state.audit.acknowledged == search.scope.envelopes && receiver && is_sender_done
            }),
        ];
        if self.scope.faults == Faults::Removal {
            let has_revoked = |_: &Self, state: &State| state.has_revoked;
            properties.push(Property::sometimes("a gap revokes an arrival", has_revoked));
        }
        if self.scope.leaps.is_some() {
            properties.push(Property::sometimes("a link leaps", |_, state: &State| {
                let mut outputs = state.servers.iter().flat_map(|server| &server.output);
                outputs.any(|output| output.link.has_leaped())
            }));
        }
        properties
    }

    fn within_boundary(&self, state: &State) -> bool {
        let mut outputs = state.servers.iter().flat_map(|server| &server.output);
        outputs.all(|output| output.link.epochs() <= self.scope.epochs)
    }
}

/// Checks the properties in every state that `scope` allows, and prints the number of states.
fn check(scope: Scope) {
    let cache = Cache::default();
    let restarted = Side::BOTH.map(|side| cache.intern(Server::start(side, process(2), &scope)));
    let checker = Search { scope, cache, restarted }.checker().spawn_bfs().join();
    let states = checker.state_count();
    let unique = checker.unique_state_count();
    println!("{states} states, {unique} of them unique: {scope:?}");
    checker.assert_properties();
}

/// Returns the smallest scope with these faults.
fn scope(faults: Faults) -> Scope {
    Scope {
        envelopes: 1,
        frames: [1, 1],
        epochs: 2,
        max_frame: 1 << 20,
        feedback: 1,
        linger: Duration::from_secs(2),
        reads_at_once: true,
        leaps: None,
        faults,
    }
}

/// Returns the smallest scope with these faults in which each envelope travels in two fragments.
fn fragmented(faults: Faults) -> Scope {
    Scope { frames: [2, 1], max_frame: 16, ..scope(faults) }
}

/// Returns the smallest scope in which the receiver can discard an envelope that it has reported as
/// arrived. The first envelope fills the inbox, so the second arrives but has to wait. The receiver
/// then removes the sender from its configuration, which discards the second envelope. This takes
/// two more retransmission epochs than the default scope allows.
fn revoking() -> Scope {
    Scope { envelopes: 2, epochs: 4, reads_at_once: false, ..scope(Faults::Removal) }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn link_keeps_its_promises_under_each_fault() {
    check(scope(Faults::Restarts));
    check(scope(Faults::Partitions));
    // It takes two envelopes to show that they stay in order.
    check(Scope { envelopes: 2, ..scope(Faults::Partitions) });
    check(fragmented(Faults::Partitions));
    check(Scope { frames: [2, 1], ..scope(Faults::LateFrame) });
    check(scope(Faults::Leaving));
    check(revoking());
}

/// This test leaves out the `revoking` scope, because a leap multiplies the number of states by
/// about ten, which is too many for that scope. The simulation covers removals together with leaps.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn link_keeps_its_promises_while_it_leaps() {
    for faults in [Faults::Restarts, Faults::Partitions, Faults::LateFrame, Faults::Leaving] {
        check(Scope { leaps: Some(Side::Sender), ..scope(faults) });
    }
    check(Scope { leaps: Some(Side::Receiver), ..scope(Faults::Leaving) });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn link_keeps_its_promises_in_a_wider_scope() {
    check(Scope { frames: [2, 1], reads_at_once: false, ..scope(Faults::LateFrame) });
    check(Scope { frames: [2, 1], ..scope(Faults::Restarts) });
    check(Scope { epochs: 3, reads_at_once: false, ..scope(Faults::Restarts) });
    check(Scope { frames: [2, 2], reads_at_once: false, ..scope(Faults::Partitions) });
    check(Scope { envelopes: 2, epochs: 3, reads_at_once: false, ..scope(Faults::Partitions) });
    check(Scope { envelopes: 2, frames: [2, 1], ..scope(Faults::LateFrame) });
    check(Scope { frames: [1, 2], reads_at_once: false, ..scope(Faults::Leaving) });
    check(Scope { frames: [1, 2], ..scope(Faults::Restarts) });
    // With two envelopes, the second can still be waiting for the inbox when the receiver restarts.
    check(Scope { envelopes: 2, reads_at_once: false, ..scope(Faults::Restarts) });
    for faults in [Faults::Restarts, Faults::LateFrame, Faults::Leaving] {
        check(fragmented(faults));
    }
    for faults in [Faults::Restarts, Faults::Partitions, Faults::LateFrame, Faults::Leaving] {
        // Let the feedback channel hold two statuses. In the other scopes it holds one, so a second
        // status has to wait until the output thread has read the first.
        check(Scope { feedback: 2, ..scope(faults) });
    }
}
