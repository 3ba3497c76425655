//! A name with several addresses gets the same diagnoses and events as its one working address.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Result;
use harness::mistakes::{self, Setup};
use harness::poll;
use lab::hosts::Hosts;
use lab::network::{self, Machine};
use lab::servers::{ONE, Servers, THREE, TWO};
use lab::waits::await_peers;
use raft_cluster::{Config, ConnectionFailures, SecretKey, Server};

use crate::{Running, exchange, servers_at, with_hosts};

/// The address of server 2.
const WORKING: &str = "10.0.0.2";

// The addresses that server 2 does not use, by what server 1 meets there.
const OWN_SERVER: &str = "10.0.0.1";
const OWN_MACHINE: &str = "127.0.1.1";
const IPV6_LOOPBACK: &str = "::1";
const NO_ROUTE: &str = "2001:db8::2";
const CLOSED_PORT: &str = "10.0.0.3";
const SILENT: &str = "10.0.0.4";

const ALL: [&str; 7] =
    [WORKING, OWN_SERVER, OWN_MACHINE, IPV6_LOOPBACK, NO_ROUTE, CLOSED_PORT, SILENT];

/// Until the peer was found once, a silent machine or one with a closed port could be the peer's.
const UNAMBIGUOUS: [&str; 5] = [WORKING, OWN_SERVER, OWN_MACHINE, IPV6_LOOPBACK, NO_ROUTE];

/// Server 1, and a network in which the name of server 2 has several addresses.
struct Scene {
    one: Running,
    servers: Servers,
    machines: Vec<Machine>,
    hosts: Hosts,
}

impl Scene {
    fn new(addresses: &[&str]) -> Result<Self> {
        let hosts = Hosts::new()?;
        hosts.set("two.test", addresses)?;
        let machines = network::machines(4)?;
        machines[3].drop_packets_from(&machines[0])?;
        let servers = servers_at(["10.0.0.1:4000", "two.test:4000"]);
        let one = machines[0].namespace.enter(|| servers.start(ONE))?.into();
        Ok(Self { one, servers, machines, hosts })
    }

    fn start_two(&self, machine: &Machine) -> Result<Running> {
        let two = machine.namespace.enter(|| self.servers.start(TWO))?.into();
        exchange(&self.one, &two)?;
        await_peers(&self.one.server, |peer| peer.acknowledged == peer.accepted);
        Ok(two)
    }

    /// Accepts connections and never answers, as the kernel does for a suspended process.
    fn imitate_suspension(&self) -> Result<TcpListener> {
        self.machines[1].namespace.enter(|| Ok(TcpListener::bind((WORKING, 4000))?))
    }

    fn failures(&self) -> ConnectionFailures {
        self.one.server.stats().peers[0].connection_failures
    }

    #[track_caller]
    fn expect(&self, cause: &str) {
        await_diagnosis(&self.one.server, cause);
        assert_eq!(self.one.server.stats().rejections.total(), 0);
    }

    /// Lets each trouble happen at the working address, where no server may be listening.
    fn expect_each_trouble(&self) -> Result<()> {
        self.expect("connections are refused");

        let firewall = self.machines[1].drop_packets_from(&self.machines[0])?;
        self.expect("attempts to connect time out");
        firewall.heal()?;
        self.expect("connections are refused");

        let _listener = self.imitate_suspension()?;
        self.expect("attempts to connect time out");
        // A job takes a series of refusals for a crash.
        assert_eq!(self.one.server.diagnose(TWO).unwrap().refused_for(), None);
        Ok(())
    }
}

/// Waits for these words in the diagnosis of the server's first peer.
#[track_caller]
fn await_diagnosis(server: &Server, words: &str) {
    let diagnose = || server.diagnose(server.peers()[0]).map(|diagnosis| diagnosis.to_string());
    poll(words, diagnose, |text| text.as_ref().is_some_and(|text| text.contains(words)));
}

#[test]
fn each_trouble_of_a_peer_that_was_found_is_named() -> Result<()> {
    let scene = Scene::new(&ALL)?;
    scene.start_two(&scene.machines[1])?.server.abort();
    scene.expect_each_trouble()
}

#[test]
fn each_trouble_of_a_peer_that_never_answered_is_named() -> Result<()> {
    Scene::new(&UNAMBIGUOUS)?.expect_each_trouble()
}

#[test]
fn a_listener_outranks_a_closed_port_which_outranks_silence() -> Result<()> {
    let scene = Scene::new(&ALL)?;
    scene.expect("connections are refused");
    let _listener = scene.imitate_suspension()?;
    scene.expect("attempts to connect time out");
    Ok(())
}

/// Trying all the silent addresses takes a minute, so no wait would see several such attempts.
#[test]
fn silent_addresses_do_not_delay_the_refusals_that_reveal_a_crash() -> Result<()> {
    let scene = Scene::new(&[WORKING])?;
    let two = scene.start_two(&scene.machines[1])?;
    let silent: Vec<_> = (100..160).map(|host| format!("10.0.0.{host}")).collect();
    let addresses: Vec<_> = silent.iter().map(String::as_str).chain([WORKING]).collect();
    scene.hosts.set("two.test", &addresses)?;
    let before = scene.failures().refused;
    two.server.abort();
    poll("refusals", || scene.failures(), |failures| failures.refused > before + 5);
    scene.expect("is down: connections are refused");
    Ok(())
}

#[test]
fn a_peer_is_followed_to_another_address_of_its_name() -> Result<()> {
    let scene = Scene::new(&ALL)?;
    scene.start_two(&scene.machines[1])?.server.abort();
    let _two = scene.start_two(&scene.machines[2])?;
    scene.machines[2].drop_packets_from(&scene.machines[0])?;
    scene.expect("attempts to connect time out");
    Ok(())
}

#[test]
fn an_address_that_the_name_has_lost_explains_nothing() -> Result<()> {
    let scene = Scene::new(&[WORKING])?;
    scene.start_two(&scene.machines[1])?.server.abort();
    scene.hosts.set("two.test", &[SILENT])?;
    scene.expect("attempts to connect time out");
    Ok(())
}

#[test]
fn a_server_with_the_wrong_pid_notices_the_attempts_to_connect() -> Result<()> {
    let scene = Scene::new(&UNAMBIGUOUS)?;
    let mut servers = scene.servers.clone();
    servers.urls.insert(3, "three.test:4000".into());
    servers.urls.remove(&2);
    let (_mailbox, three) = scene.machines[1].namespace.enter(|| servers.start(THREE))?;
    poll("a rejection", || three.stats().rejections, |it| it.other_recipient + it.handshake > 0);
    three.abort();
    Ok(())
}

fn start(setup: &Setup) -> Result<Running> {
    let config = Config::load(&setup.config)?;
    let mut builder = Server::builder(&config, setup.pid).linger(Duration::ZERO);
    if let Some(path) = &setup.secret_key {
        builder = builder.secret_key(SecretKey::load(path)?);
    }
    Ok(builder.start()?.into())
}

#[test]
fn each_mistake_is_named_on_localhost() -> Result<()> {
    with_hosts(|hosts| {
        hosts.set("localhost", &["127.0.0.1", IPV6_LOOPBACK])?;
        for mistake in mistakes::all_at("localhost") {
            let _others = mistake.others.iter().map(start).collect::<Result<Vec<_>>>()?;
            let witness = start(&mistake.witness)?;
            await_diagnosis(&witness.server, &mistake.diagnosis);
        }
        Ok(())
    })
}
