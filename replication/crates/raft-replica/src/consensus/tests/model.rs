//! Checks every state that a small cluster can reach.
//!
//! Servers campaign at any moment. The network keeps the last message of each lane of each link, and delivers it
//! never, now, later or again. The audit checks each step. `MODEL_SCOPE=large` adds larger scopes.
//!
//! The states of a search differ in few parts, so a state stores only the numbers of its parts, and
//! each step of a server is computed once.

use std::collections::HashMap;
use std::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use stateright::{Checker, HasDiscoveries, Model, Property};

use super::audit::Audit;
use super::cluster::{Cluster, Envelope, Server, id};
use crate::consensus::{Body, Raft, ReadNumber};
use crate::id::{Index, Term};

/// How far a search goes.
#[derive(Clone, Copy, Debug)]
struct Scope {
    servers: u64,
    /// How many of the servers are members at first.
    voters: u64,
    /// The last term.
    terms: u64,
    budget: Budget,
    /// Pairs of servers without a link, the lower number first.
    cut: &'static [(u8, u8)],
    /// Whether heartbeats arrive. Only reads and the detection of rollbacks need them.
    has_heartbeats: bool,
    /// Whether writes take time. Otherwise they end at once.
    has_slow_disks: bool,
}

/// How often each action may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    campaigns: u8,
    commands: u8,
    reads: u8,
    changes: u8,
    ticks: u8,
    crashes: u8,
}

impl Budget {
    /// Returns the rest after an action, or `None` if the action is used up.
    fn spend(mut self, action: Action) -> Option<Self> {
        let count = match action {
            Action::Campaign => &mut self.campaigns,
            Action::Propose => &mut self.commands,
            Action::Read => &mut self.reads,
            Action::Toggle(_) => &mut self.changes,
            Action::Tick => &mut self.ticks,
            Action::Crash => &mut self.crashes,
            Action::Receive(_) | Action::EndWrite => return Some(self),
        };
        *count = count.checked_sub(1)?;
        Some(self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Link {
    from: u8,
    to: u8,
    lane: Lane,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Lane {
    Heartbeats,
    /// Repeats a request only if it was answered at once. Otherwise each copy would begin a round, without end.
    ReadRequests,
    ReadResponses,
    Other,
}

impl Link {
    fn of(envelope: &Envelope) -> Self {
        let lane = match envelope.body() {
            Some(Body::Heartbeat { .. } | Body::HeartbeatResponse { .. }) => Lane::Heartbeats,
            Some(Body::ReadIndex { .. }) => Lane::ReadRequests,
            Some(Body::ReadIndexResponse { .. }) => Lane::ReadResponses,
            _ => Lane::Other,
        };
        Self { from: envelope.from.0 as u8, to: envelope.to.0 as u8, lane }
    }
}

/// The parts of a state, by their numbers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    servers: Vec<u32>,
    /// The messages, in the order of their links.
    network: Vec<InFlight>,
    /// `None` if there was an error.
    audit: Option<u32>,
    budget: Budget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Campaign,
    Propose,
    Read,
    /// The leader adds or removes this voter.
    Toggle(u64),
    /// A heartbeat interval passes at the leader.
    Tick,
    Receive(u32),
    EndWrite,
    /// The server loses its unwritten state and restarts.
    Crash,
}

/// A message on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct InFlight {
    link: Link,
    message: u32,
}

/// An action of one server.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Step {
    audit: u32,
    server: u32,
    action: Action,
}

/// The parts that a step changed, and the messages that it sent.
#[derive(Clone)]
struct Outcome {
    audit: u32,
    server: u32,
    sent: Vec<InFlight>,
}

struct Search {
    scope: Scope,
    servers: Pool<Server>,
    messages: Pool<Envelope>,
    audits: Pool<Audit>,
    /// The outcome of a step is `None` if there was an error.
    outcomes: Mutex<HashMap<Step, Option<Outcome>>>,
}

/// Gives equal values the same number.
struct Pool<T> {
    numbers: Mutex<HashMap<Arc<T>, u32>>,
    /// The values in the order of their numbers.
    values: Mutex<Vec<Arc<T>>>,
}

impl<T: Eq + Hash> Pool<T> {
    fn new() -> Self {
        Self { numbers: Mutex::default(), values: Mutex::default() }
    }

    fn number(&self, value: T) -> u32 {
        let mut numbers = self.numbers.lock().unwrap();
        if let Some(number) = numbers.get(&value) {
            return *number;
        }
        let mut values = self.values.lock().unwrap();
        let value = Arc::new(value);
        let number = u32::try_from(values.len()).unwrap();
        values.push(Arc::clone(&value));
        numbers.insert(value, number);
        number
    }

    fn get(&self, number: u32) -> Arc<T> {
        Arc::clone(&self.values.lock().unwrap()[number as usize])
    }
}

impl Search {
    fn new(scope: Scope) -> Self {
        Self {
            scope,
            servers: Pool::new(),
            messages: Pool::new(),
            audits: Pool::new(),
            outcomes: Mutex::default(),
        }
    }

    fn outcome(&self, step: Step) -> Option<Outcome> {
        if let Some(known) = self.outcomes.lock().unwrap().get(&step) {
            return known.clone();
        }
        let outcome = self.compute(step);
        self.outcomes.lock().unwrap().insert(step, outcome.clone());
        outcome
    }

    /// Returns `None` if a check fails.
    fn compute(&self, step: Step) -> Option<Outcome> {
        let server = Server::clone(&self.servers.get(step.server));
        let audit = Audit::clone(&self.audits.get(step.audit));
        let mut cluster = Cluster::of(server, audit);
        catch_unwind(AssertUnwindSafe(|| self.act(&mut cluster, step.action))).ok()?;
        let mut sent = Vec::new();
        for envelope in cluster.network {
            let link = Link::of(&envelope);
            sent.push(InFlight { link, message: self.messages.number(envelope) });
        }
        let server = cluster.servers.into_values().next().unwrap();
        Some(Outcome {
            audit: self.audits.number(cluster.audit),
            server: self.servers.number(server),
            sent,
        })
    }

    fn act(&self, cluster: &mut Cluster, action: Action) {
        let number = cluster.servers.keys().next().unwrap().0;
        match action {
            Action::Campaign => _ = cluster.act(number, Raft::campaign_now),
            Action::Propose => _ = cluster.propose(number),
            Action::Read => _ = cluster.read(number),
            Action::Toggle(other) => {
                let membership = cluster.at(number).log().membership();
                let stays = |&voter: &u64| membership.is_voter(id(voter)) != (voter == other);
                let next: Vec<u64> = (1..=self.scope.servers).filter(stays).collect();
                cluster.change(number, &next);
            }
            Action::Tick => {
                _ = cluster.act(number, |raft| raft.tick(raft.node.config.heartbeat_interval()));
            }
            Action::Receive(envelope) => {
                cluster.deliver(Envelope::clone(&self.messages.get(envelope)));
                cluster.collect(number);
            }
            Action::EndWrite => {
                cluster.end_write(number);
                cluster.collect(number);
            }
            Action::Crash => {
                cluster.crash(number);
                cluster.start(number);
            }
        }
        while !self.scope.has_slow_disks && cluster.end_write(number) {
            cluster.collect(number);
        }
        cluster.forget_history();
    }

    /// Returns whether a server takes further input. This limits the writes that are under way.
    fn has_capacity(&self, server: u32) -> bool {
        self.servers.get(server).disk.jobs.len() < 2
    }

    /// Adds messages to a network, which keeps the last one of each lane.
    fn send(&self, network: &mut Vec<InFlight>, sent: Vec<InFlight>) {
        for new in sent {
            let link = new.link;
            let is_cut = self.scope.cut.contains(&(link.from.min(link.to), link.from.max(link.to)));
            match network.binary_search_by_key(&link, |old| old.link) {
                _ if is_cut || link.lane == Lane::Heartbeats && !self.scope.has_heartbeats => {}
                Ok(position) => network[position] = new,
                Err(position) => network.insert(position, new),
            }
        }
    }

    /// Returns whether a server has committed in the last term, after the reads and changes of the scope.
    fn reaches_goal(&self, state: &State) -> bool {
        let Scope { terms, budget, .. } = self.scope;
        state.servers.iter().map(|&number| self.servers.get(number)).any(|server| {
            let raft = &server.process.as_ref().unwrap().raft;
            let has_changed = (Index(2)..=raft.commit()).contains(&raft.log().membership_index());
            raft.log().term(raft.commit()) == Some(Term(terms))
                && (budget.reads == 0 || raft.confirmed_read().number > ReadNumber(0))
                && (budget.changes == 0 || has_changed)
        })
    }
}

impl Model for Search {
    type State = State;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<State> {
        let mut cluster = Cluster::with_seed(self.scope.voters, self.scope.servers, 0);
        cluster.forget_history();
        let audit = Some(self.audits.number(cluster.audit));
        let servers = cluster.servers.into_values().map(|server| self.servers.number(server));
        let servers = servers.collect();
        vec![State { servers, network: Vec::new(), audit, budget: self.scope.budget }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<(usize, Action)>) {
        if state.audit.is_none() {
            return;
        }
        for (position, &number) in state.servers.iter().enumerate() {
            let server = self.servers.get(number);
            let raft = &server.process.as_ref().unwrap().raft;
            let mut add = |action| actions.push((position, action));
            if !server.disk.jobs.is_empty() {
                add(Action::EndWrite);
            }
            add(Action::Crash);
            if !self.has_capacity(number) {
                continue;
            }
            add(Action::Read);
            if raft.is_leader() {
                add(Action::Propose);
                add(Action::Tick);
                for voter in 1..=self.scope.servers {
                    add(Action::Toggle(voter));
                }
            } else if raft.term() < Term(self.scope.terms) {
                add(Action::Campaign);
            }
        }
        for &InFlight { link, message } in &state.network {
            let position = usize::from(link.to) - 1;
            if self.has_capacity(state.servers[position]) {
                actions.push((position, Action::Receive(message)));
            }
        }
    }

    fn next_state(&self, state: &State, (position, action): (usize, Action)) -> Option<State> {
        let budget = state.budget.spend(action)?;
        let mut next = state.clone();

        let step = Step { audit: state.audit?, server: state.servers[position], action };
        match self.outcome(step) {
            Some(Outcome { audit, server, sent }) => {
                let has_answered = sent.iter().any(|new| new.link.lane == Lane::ReadResponses);
                if !has_answered {
                    next.network.retain(|old| {
                        old.link.lane != Lane::ReadRequests
                            || action != Action::Receive(old.message)
                    });
                }
                next.audit = Some(audit);
                next.servers[position] = server;
                self.send(&mut next.network, sent);
            }
            None => next.audit = None,
        }
        (next != *state).then_some(State { budget, ..next })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no error", |_, state: &State| state.audit.is_some()),
            Property::sometimes("the last term commits, reads and changes", Self::reaches_goal),
        ]
    }
}

/// Searches a whole scope, and prints its size.
fn check(scope: Scope) {
    let checker =
        Search::new(scope).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states: {scope:?}", checker.unique_state_count());
    checker.assert_properties();
}

fn check_if_large(scope: Scope) {
    if std::env::var_os("MODEL_SCOPE").is_some_and(|value| value == "large") {
        check(scope);
    }
}

const ELECTION: Budget =
    Budget { campaigns: 1, commands: 0, reads: 0, changes: 0, ticks: 0, crashes: 0 };

const THREE: Scope = Scope {
    servers: 3,
    voters: 3,
    terms: 2,
    budget: ELECTION,
    cut: &[],
    has_heartbeats: false,
    has_slow_disks: false,
};

const TWO: Scope = Scope { servers: 2, voters: 2, has_heartbeats: true, ..THREE };

/// Server 2 can replace the first leader, which learns of it only from server 3.
const CHAIN: Scope = Scope { cut: &[(1, 2)], has_heartbeats: true, ..THREE };

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn servers_agree() {
    check(Scope { budget: Budget { campaigns: 2, commands: 1, crashes: 1, ..ELECTION }, ..THREE });
    check(Scope { terms: 3, budget: Budget { campaigns: 4, ..ELECTION }, ..THREE });
    let budget = Budget { commands: 1, ..ELECTION };
    check_if_large(Scope { terms: 3, budget: Budget { campaigns: 3, ..budget }, ..THREE });
    check_if_large(Scope { has_slow_disks: true, budget, ..THREE });
}

#[test]
fn a_crash_never_looks_like_a_rollback() {
    let budget = Budget { ticks: 1, crashes: 1, ..ELECTION };
    check(Scope { budget, has_slow_disks: true, ..TWO });
    check_if_large(Scope { budget, ..CHAIN });
    let budget = Budget { campaigns: 2, commands: 1, ..budget };
    check_if_large(Scope { terms: 3, budget, has_slow_disks: true, ..TWO });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn reads_are_linearizable() {
    let budget = Budget { reads: 1, ..ELECTION };
    check(Scope { budget, ..CHAIN });
    let budget = Budget { commands: 1, crashes: 1, ..budget };
    check(Scope { budget, ..TWO });
    check_if_large(Scope { budget: Budget { reads: 2, ..budget }, ..TWO });
}

/// No heartbeats arrive, so only the request of a follower can confirm a read.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn reads_without_a_round_are_linearizable() {
    // A new leader may not know the commit index.
    let budget = Budget { reads: 1, commands: 1, ..ELECTION };
    let chain = Scope { has_heartbeats: false, ..CHAIN };
    check(Scope { budget, ..chain });
    // An old request meets a later read.
    check(Scope { budget: Budget { reads: 2, ..ELECTION }, ..chain });
    // The quorum changes while a request is on its way.
    check(Scope { budget: Budget { reads: 1, changes: 1, ..ELECTION }, ..chain });
}

/// Three of five voters can replace a leader that still has a follower.
#[test]
fn two_of_five_voters_confirm_no_read() {
    let cut = &[(1, 3), (1, 4), (1, 5), (2, 3), (2, 4), (2, 5), (4, 5)];
    let budget = Budget { reads: 1, ..ELECTION };
    check(Scope { servers: 5, voters: 5, budget, cut, ..CHAIN });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn servers_agree_while_the_membership_changes() {
    check(Scope { voters: 2, budget: Budget { changes: 1, ..ELECTION }, ..THREE });
    let budget = Budget { campaigns: 2, changes: 2, ..ELECTION };
    check(Scope { budget, ..THREE });
    check_if_large(Scope { voters: 2, terms: 3, budget, ..THREE });
    // The changes of two leaders can have disjoint quorums only with four voters.
    let budget = Budget { campaigns: 3, ..budget };
    let cut = &[(1, 2), (1, 3), (3, 4)];
    check_if_large(Scope { servers: 4, voters: 4, terms: 3, budget, cut, ..THREE });
}
