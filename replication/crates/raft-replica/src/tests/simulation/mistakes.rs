//! Mistakes of an application's developers: releases that disagree about a command, and states that
//! no snapshot can hold.
//!
//! A server may stop or warn, but must never apply another command or lose one. These scenarios
//! create clusters of their own, since the other checks assume the journal.

use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::application::lossless_value;
use super::values::Value;
use super::*;
use crate::machine::{Entry, StateMachine};

/// The longest chain that fits in a snapshot. Each link takes two levels, and the state and the
/// chain's end take the rest.
const MAX_LINKS: u16 = 511;

/// Keeps its commands, and has the default snapshots. `C` is the command in the view of a release.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
struct Store<C = Put> {
    commands: Vec<Put>,
    chain: Chain,
    patch: Option<Option<u8>>,
    release: PhantomData<C>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Chain {
    next: Option<Box<Chain>>,
}

/// Stores a value. The state also builds a chain with `links` links, and a `Some(None)` if `erases`
/// is true.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Put {
    value: Value,
    links: Option<u16>,
    erases: Option<bool>,
}

/// [`Put`] in a release that lacks the optional fields.
#[derive(Clone, Serialize, Deserialize)]
struct WithoutFields {
    value: Value,
}

/// [`Put`] in a release that has turned the optional fields into strings.
#[derive(Clone, Serialize, Deserialize)]
struct WithOtherTypes {
    value: Value,
    links: Option<String>,
    erases: Option<String>,
}

impl Put {
    fn plain(value: Value) -> Self {
        Self { value, links: None, erases: None }
    }
}

impl From<WithoutFields> for Put {
    fn from(command: WithoutFields) -> Self {
        Self::plain(command.value)
    }
}

impl From<WithOtherTypes> for Put {
    fn from(command: WithOtherTypes) -> Self {
        Self::plain(command.value)
    }
}

impl<C> Default for Store<C> {
    fn default() -> Self {
        Self { commands: Vec::new(), chain: Chain::default(), patch: None, release: PhantomData }
    }
}

impl<C> StateMachine for Store<C>
where
    C: Into<Put> + Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = C;
    type Response = ();

    fn apply(&mut self, command: C, _: &Entry) {
        let command: Put = command.into();
        let link = |chain, _| Chain { next: Some(Box::new(chain)) };
        self.chain = (0..command.links.unwrap_or(0)).fold(Chain::default(), link);
        self.patch = (command.erases == Some(true)).then_some(None);
        self.commands.push(command);
    }
}

struct Scenario<'a> {
    cluster: Cluster<Store>,
    answered: Vec<Put>,
    random: &'a mut Rng,
}

pub(super) fn run(random: &mut Rng) {
    // The log must not fill up while the snapshots fail.
    let settings = Settings {
        snapshot_after_bytes: 1 << 20,
        ..random_settings(RequestLimits::default(), random)
    };
    let mut cluster = Cluster::with_settings(3, random.u64(..), settings, Store::default);
    cluster.expects_machine_failures = true;
    let mut scenario = Scenario { cluster, answered: Vec::new(), random };
    scenario.put(Pid::new(1), Put::plain(Value::Empty));
    for _ in 0..6 {
        let server = scenario.random.choice(scenario.cluster.pids()).unwrap();
        scenario.check_state();
        match scenario.random.u8(..4) {
            0 => scenario.deploy_without_a_version(server, Store::<WithoutFields>::default),
            1 => scenario.deploy_without_a_version(server, Store::<WithOtherTypes>::default),
            _ => scenario.strain_snapshot(server),
        }
        if scenario.random.bool() {
            scenario.black_out();
        }
    }
    scenario.check_state();
}

impl Scenario<'_> {
    /// Deploys a release whose command type differs. That server must apply commands whose optional
    /// fields are `None`, and must stop at the first command with a `Some`.
    fn deploy_without_a_version<C>(&mut self, victim: Pid, release: fn() -> Store<C>)
    where
        Store<C>: StateMachine,
    {
        // Otherwise the release would stop at an earlier command in its log.
        let plain = Put::plain(lossless_value(self.random));
        self.put(victim, plain.clone());
        assert!(self.can_take_snapshot(victim));
        self.cluster.deploy(victim, release);

        let server = self.cluster.pids().into_iter().find(|pid| *pid != victim).unwrap();
        self.put(server, plain.clone());
        let has_followed = |cluster: &Cluster<Store>| {
            let is_complete = |store: &Store<C>| store.commands == self.answered;
            cluster.read_local_as(victim, is_complete) == Some(true)
        };
        assert!(self.cluster.run_until(Duration::from_secs(60), has_followed), "nil is refused");

        // Zero and `false` are no nil.
        let links = self.random.bool().then_some(0);
        self.put(server, Put { links, erases: links.is_none().then_some(false), ..plain });
        self.cluster.run_until(Duration::from_secs(60), |it| it.process(victim).is_none());
        let exit = self.cluster.exit(victim);
        let has_stopped =
            matches!(exit, Some(Exit::MachineFailed(cause)) if cause.contains("cannot decode"));
        assert!(has_stopped, "a release applies a command that it does not know: {exit:?}");
        self.cluster.deploy(victim, Store::<Put>::default);
    }

    /// Takes a snapshot of an awkward state. Only a state that nests too deeply may make it fail,
    /// and only a `Some(None)` may cause a warning. In these cases, the failure or the warning is
    /// required.
    fn strain_snapshot(&mut self, server: Pid) {
        let links = self.random.u16(MAX_LINKS - 1..=MAX_LINKS + 1);
        let erases = self.random.bool();
        let value = lossless_value(self.random);
        self.put(server, Put { value, links: Some(links), erases: Some(erases) });
        let has_failed = !self.can_take_snapshot(server);

        let status = self.cluster.status(server).unwrap();
        let is_too_deep = links > MAX_LINKS;
        assert_eq!(has_failed, is_too_deep, "{links} links give {status}");
        assert_eq!(status.has(ConditionKind::SnapshotFailed), is_too_deep, "{status}");
        let is_reported = status.has(ConditionKind::SnapshotChangesValue) == erases;
        assert!(is_reported || is_too_deep, "{status}");
    }

    /// Requests a snapshot, and waits for longer than a server pauses after a failed one.
    fn can_take_snapshot(&mut self, server: Pid) -> bool {
        let index = self.cluster.request_snapshot(server).unwrap();
        let limit = self.cluster.settings.election_timeouts(15);
        self.cluster.run_until(limit, |cluster| {
            cluster.status(server).unwrap().snapshot >= index.position()
        })
    }

    fn put(&mut self, server: Pid, command: Put) {
        let ticket = self.cluster.propose(server, command.clone());
        assert!(self.cluster.wait(ticket).is_some(), "no response: {:#?}", self.cluster);
        self.answered.push(command);
    }

    fn black_out(&mut self) {
        for pid in self.cluster.pids() {
            self.cluster.cut_power(pid);
        }
        for pid in self.cluster.pids() {
            self.cluster.start(pid);
        }
    }

    fn check_state(&mut self) {
        for pid in self.cluster.pids() {
            let commands = self.cluster.read(pid, |store| store.commands.clone());
            assert_eq!(commands.as_ref(), Some(&self.answered), "server {pid} has another state");
        }
    }
}
