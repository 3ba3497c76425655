//! Checks every state that two servers can reach, within a small scope.
//!
//! One server sends, the other one acknowledges. Each of them can restart once or be cut off, and
//! the sender can leave. A cut lasts until the other server counts as down or the connection is
//! replaced. The network holds the last few frames of each direction. It delivers any of them
//! never, now, later or again. Time stands still, since everything may happen at any moment.
//!
//! Each step is one turn of one thread, run by the production code:
//! [`Output::turn`](crate::threads::output::Output) or
//! [`Input::turn`](crate::threads::input::Input). The channels are real, and the memory transport
//! carries the frames. Threads can neither be copied nor compared. So a state holds their data and
//! the contents of the channels as values ([`server`]). For each step, the threads are built from
//! these values, run one turn, and are taken apart again.

mod audit;
mod interned;
mod recovery;
mod server;
mod state;
mod turns;

use std::time::Duration;

use stateright::{Checker, Model, Property};

use crate::id::Pid;
use crate::model::audit::Verdict;
use crate::model::interned::Interned;
use crate::model::recovery::Recoveries;
use crate::model::server::{Server, Settings};
use crate::model::state::State;
use crate::model::turns::Turns;

const NOW: Duration = Duration::from_secs(100);
const HEARTBEAT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const LINGER: Duration = Duration::from_secs(2);

/// When a delayed acknowledgement is due.
const ACKNOWLEDGED: Duration = Duration::from_millis(10);

/// When a connection is replaced because the peer confirms nothing.
const RECONNECTED: Duration = Duration::from_secs(3);

/// How long an ending server waits for its peers to leave.
const PARTED: Duration = Duration::from_secs(1);

/// A frame size, in bytes, that splits a batch of one envelope into two fragments.
const PIECE: usize = 16;

/// The scope of a search.
#[derive(Clone, Copy, Debug)]
struct Scope {
    /// How many envelopes each process of the sender accepts.
    envelopes: usize,
    /// How many frames the network holds: first those to the receiver, then those to the sender.
    frames: [usize; 2],
    /// The highest retransmission epoch.
    epochs: u32,
    settings: Settings,
    /// Whether the receiver's application reads at once. Otherwise it reads at any time.
    reads_at_once: bool,
    faults: Faults,
}

/// The faults and changes that happen to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Faults {
    /// Each server restarts at most once.
    Restarts,
    /// Each server hears nothing for the peer timeout or has its connection replaced, at most once.
    Cuts,
    /// The sender leaves or is shut down. The receiver restarts at most once.
    Leaving,
    /// The sender restarts at most once. At most one frame reaches the receiver later than the peer
    /// timeout.
    Late,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Side {
    Sender,
    Receiver,
}

impl Side {
    const BOTH: [Self; 2] = [Self::Sender, Self::Receiver];

    fn other(self) -> Self {
        match self {
            Self::Sender => Self::Receiver,
            Self::Receiver => Self::Sender,
        }
    }

    fn pid(self) -> Pid {
        Pid::new(self as u32 + 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// The sender's application puts an envelope in the outbox.
    Push,
    /// The receiver's application takes an envelope out of the inbox.
    Read,
    /// The output thread runs one turn, this long after the last one.
    Output(Side, Duration),
    /// The input thread runs one turn, this long after the last one.
    Input(Side, Duration),
    /// The input thread runs one turn with the frame at this index in the network. The frame can be
    /// delivered again.
    Deliver(Side, usize, Duration),
    Restart(Side),
    /// The application drops its outbox.
    Leave(Side),
    /// The application shuts the server down.
    Stop(Side),
}

/// A search through all states of a scope.
struct Search {
    scope: Scope,
    turns: Turns,
    /// The second process of each server, in its initial state.
    restarted: [Interned<Server>; 2],
    recoveries: Recoveries,
}

impl Search {
    fn new(scope: Scope) -> Self {
        let turns = Turns::new(scope.settings);
        let start = |side| turns.intern(Server::start(side, 2, scope.settings));
        let restarted = Side::BOTH.map(start);
        Self { scope, turns, restarted, recoveries: Recoveries::default() }
    }

    /// Adds the turns that a server can always run.
    fn turns(side: Side, state: &State, actions: &mut Vec<Action>) {
        let server = state.server(side);
        if server.output.is_some() {
            let times = [Duration::ZERO, HEARTBEAT];
            actions.extend(times.map(|after| Action::Output(side, after)));
        }
        let Some(input) = &server.input else { return };
        actions.push(Action::Input(side, ACKNOWLEDGED));
        if input.parting {
            actions.push(Action::Input(side, PARTED));
        }
        let indices = 0..state.arriving[side as usize].len();
        actions.extend(indices.map(|place| Action::Deliver(side, place, Duration::ZERO)));
    }

    fn faults(&self, side: Side, state: &State, actions: &mut Vec<Action>) {
        let fresh = !state.faulted[side as usize];
        match (self.scope.faults, side) {
            (Faults::Leaving, Side::Sender) => Self::endings(side, state, actions),
            (Faults::Restarts, _)
            | (Faults::Leaving, Side::Receiver)
            | (Faults::Late, Side::Sender)
                if fresh =>
            {
                actions.push(Action::Restart(side));
            }
            (Faults::Cuts, _) if fresh => {
                actions.push(Action::Output(side, RECONNECTED));
                actions.push(Action::Input(side, PEER_TIMEOUT));
            }
            (Faults::Late, Side::Receiver) if fresh => {
                let indices = 0..state.arriving[side as usize].len();
                actions.extend(indices.map(|place| Action::Deliver(side, place, PEER_TIMEOUT)));
            }
            _ => {}
        }
    }

    fn endings(side: Side, state: &State, actions: &mut Vec<Action>) {
        let server = state.server(side);
        if !server.leaving && !server.stopping {
            actions.extend([Action::Leave(side), Action::Stop(side)]);
        }
        if server.output.as_ref().is_some_and(|output| output.stage.lingers()) {
            actions.push(Action::Output(side, LINGER));
        }
    }

    /// Whether a turn that is this late counts as a fault, which happens at most once.
    fn is_fault(&self, after: Duration) -> bool {
        [RECONNECTED, PEER_TIMEOUT].contains(&after)
    }
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::start(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let open = !state.sender.leaving && !state.sender.stopping;
        if open && state.audit.pushed < self.scope.envelopes as u64 {
            actions.push(Action::Push);
        }
        if !state.receiver.inbox.is_empty() {
            actions.push(Action::Read);
        }
        for side in Side::BOTH {
            Self::turns(side, state, actions);
            self.faults(side, state, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Push => next.push(self),
            Action::Read => {
                next.act(Side::Receiver, self, |server| {
                    server.inbox.pop_front();
                });
            }
            Action::Output(side, after) => {
                next.faulted[side as usize] |= self.is_fault(after);
                next.turn_output(side, after, self);
            }
            Action::Input(side, after) => {
                next.faulted[side as usize] |= self.is_fault(after);
                next.turn_input(side, None, after, self);
            }
            Action::Deliver(side, place, after) => {
                next.faulted[side as usize] |= self.is_fault(after);
                let frame = next.arriving[side as usize][place].clone();
                next.turn_input(side, Some(frame), after, self);
            }
            Action::Restart(side) => next.restart(side, self),
            Action::Leave(side) => next.act(side, self, |server| server.leaving = true),
            Action::Stop(side) => next.act(side, self, |server| server.stopping = true),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("in order, once, without gaps", |_, state: &State| {
                state.audit.verdict == Verdict::Fine
            }),
            Property::always("acknowledged envelopes have entered", |_, state: &State| {
                state.audit.acknowledged <= state.audit.fresh
            }),
            Property::always("no deadlock", |search: &Self, state: &State| {
                search.recoveries.recovers(state, &search.scope)
            }),
            Property::sometimes("all acknowledged after all faults", |search, state: &State| {
                let [sender, receiver] = state.faulted;
                let left = search.scope.faults == Faults::Leaving && state.sender.output.is_none();
                let acknowledged = state.audit.acknowledged == search.scope.envelopes as u64;
                acknowledged && receiver && (sender || left)
            }),
        ]
    }

    fn within_boundary(&self, state: &State) -> bool {
        let epochs = |side| state.server(side).output.as_ref().map(|output| output.link.epochs());
        Side::BOTH.into_iter().filter_map(epochs).all(|epochs| epochs <= self.scope.epochs)
    }
}

/// Searches a whole scope, and prints its size.
fn check(scope: Scope) {
    let checker = Search::new(scope).checker().spawn_bfs().join();
    let Search { turns, recoveries, .. } = checker.model();
    println!(
        "{} states, {} of them unique; {} turns and {} recoveries: {scope:?}",
        checker.state_count(),
        checker.unique_state_count(),
        turns.count(),
        recoveries.count(),
    );
    checker.assert_properties();
}

/// One envelope per process, at most two processes per server, and one frame in flight per
/// direction.
fn scope(faults: Faults) -> Scope {
    let settings = Settings { inbox: 1, feedback: 1, linger: LINGER, max_frame: 1 << 20 };
    let (envelopes, frames, epochs) = (1, [1, 1], 2);
    Scope { envelopes, frames, epochs, settings, reads_at_once: true, faults }
}

/// The same scope, but each envelope travels in two fragments.
fn in_pieces(faults: Faults) -> Scope {
    let scope = Scope { frames: [2, 1], ..scope(faults) };
    Scope { settings: Settings { max_frame: PIECE, ..scope.settings }, ..scope }
}

#[test]
#[ignore = "takes half a minute; `.ci/run` runs it"]
fn link_keeps_its_promises_under_each_fault() {
    check(scope(Faults::Restarts));
    check(scope(Faults::Cuts));
    check(in_pieces(Faults::Cuts));
    check(Scope { frames: [2, 1], ..scope(Faults::Late) });
    check(scope(Faults::Leaving));
}

#[test]
#[ignore = "takes more than a minute"]
fn link_keeps_its_promises_in_a_wider_scope() {
    check(Scope { envelopes: 2, ..scope(Faults::Cuts) });
    check(Scope { frames: [2, 1], reads_at_once: false, ..scope(Faults::Late) });
    check(Scope { frames: [2, 1], ..scope(Faults::Restarts) });
    check(Scope { epochs: 3, reads_at_once: false, ..scope(Faults::Restarts) });
    check(Scope { frames: [2, 2], reads_at_once: false, ..scope(Faults::Cuts) });
    check(Scope { envelopes: 2, epochs: 3, reads_at_once: false, ..scope(Faults::Cuts) });
    check(Scope { envelopes: 2, frames: [2, 1], ..scope(Faults::Late) });
    check(Scope { frames: [1, 2], reads_at_once: false, ..scope(Faults::Leaving) });
    check(Scope { frames: [1, 2], ..scope(Faults::Restarts) });
    for faults in [Faults::Restarts, Faults::Late, Faults::Leaving] {
        check(in_pieces(faults));
    }
    for faults in [Faults::Restarts, Faults::Cuts, Faults::Late, Faults::Leaving] {
        // Here the feedback channel holds two statuses. With one, a full channel delays the others.
        let scope = scope(faults);
        check(Scope { settings: Settings { feedback: 2, ..scope.settings }, ..scope });
    }
}
