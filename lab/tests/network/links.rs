//! Two machines with firewalls, and with a link that is slow or fails.

use std::thread;

use anyhow::Result;
use lab::network::{self, Machine};
use lab::servers::{ONE, Servers, TWO};
use lab::waits::{await_all_up, await_peers, receive};
use raft_cluster::{Envelope, Event, PeerState, PeerStats};

use crate::{Running, exchange, servers_at};

struct Pair {
    machines: Vec<Machine>,
    one: Running,
    two: Running,
}

impl Pair {
    fn start() -> Result<Self> {
        Self::start_on(network::machines(2)?)
    }

    fn start_on(machines: Vec<Machine>) -> Result<Self> {
        Self::start_at(&servers_at(machines.iter().map(Machine::url)), machines)
    }

    fn start_at(servers: &Servers, machines: Vec<Machine>) -> Result<Self> {
        let one = Running::from(machines[0].namespace.enter(|| servers.start(ONE))?);
        let two = Running::from(machines[1].namespace.enter(|| servers.start(TWO))?);
        await_all_up(&one.server);
        await_all_up(&two.server);
        Ok(Self { machines, one, two })
    }

    fn exchange(&self) -> Result<()> {
        exchange(&self.one, &self.two)
    }

    /// Returns what server 1 knows about server 2.
    fn stats(&self) -> PeerStats {
        self.one.server.stats().peers[0]
    }

    fn assert_never_down(&self) {
        for event in self.one.server.events().try_iter().chain(self.two.server.events().try_iter())
        {
            assert!(!matches!(event, Event::Down { .. }), "{event:?}");
        }
    }
}

#[test]
fn resets_and_lost_packets_take_no_peer_down() -> Result<()> {
    let pair = Pair::start()?;
    for at in [0, 1].repeat(25) {
        assert!(pair.machines[at].reset_connections(&pair.machines[1 - at])? > 0);
        pair.exchange()?;
    }
    for machine in &pair.machines {
        machine.lose_packets(0.05)?;
    }
    for _ in 0..3 {
        pair.exchange()?;
    }
    pair.assert_never_down();
    Ok(())
}

#[test]
fn connections_that_a_firewall_forgets_are_replaced_before_the_peer_timeout() -> Result<()> {
    let pair = Pair::start()?;
    pair.machines[0].forget_connections(&pair.machines[1])?;
    pair.exchange()?;
    await_peers(&pair.one.server, |peer| peer.connection_failures.silent > 0);
    pair.assert_never_down();
    Ok(())
}

#[test]
fn a_machine_is_found_when_it_returns_to_the_network() -> Result<()> {
    let pair = Pair::start()?;
    let Machine { namespace, address, .. } = &pair.machines[1];
    namespace.run("ip link set eth0 down; ip address flush dev eth0")?;
    await_peers(&pair.one.server, |peer| peer.state == PeerState::Down);
    namespace.run(&format!("ip address add {address}/24 dev eth0; ip link set eth0 up"))?;
    pair.exchange()
}

/// libzmq aborts the process if it receives the first of these errors while it connects.
#[test]
fn no_icmp_error_ends_the_process() -> Result<()> {
    let pair = Pair::start()?;
    let failures = |peer: &PeerStats| {
        let failures = peer.connection_failures;
        failures.refused + failures.unanswered + failures.unreachable
    };
    for error in ["proto-unreach", "host-unreach", "net-unreach", "port-unreach", "admin-prohib"] {
        let rule = pair.machines[1].filter(&format!("-p tcp -j REJECT --reject-with {error}"))?;
        pair.machines[0].reset_connections(&pair.machines[1])?;
        let before = failures(&pair.stats());
        await_peers(&pair.one.server, |peer| failures(peer) > before + 2);
        rule.heal()?;
    }
    pair.exchange()
}

/// Neither server sees the other's configured address.
#[test]
fn servers_behind_nat_connect_again_after_resets() -> Result<()> {
    let machines = network::machines(2)?;
    for (host, machine) in (1..).zip(&machines) {
        machine.namespace.run(&format!(
            "ip address add 10.0.0.10{host}/24 dev eth0
            iptables -w -t nat -A POSTROUTING -p tcp -j SNAT --to-source 10.0.0.10{host}"
        ))?;
    }
    let pair = Pair::start_on(machines)?;
    for at in [0, 1].repeat(5) {
        pair.exchange()?;
        assert!(pair.machines[at].reset_connections(&pair.machines[1 - at])? > 0);
    }
    pair.exchange()
}

/// Starts two servers with keys, with or without `LAB_KEYS`.
fn start_with_keys() -> Result<Pair> {
    let machines = network::machines(2)?;
    Pair::start_at(&Servers::at(machines.iter().map(Machine::url)).with_keys(), machines)
}

/// Without keys, the first error can abort the process: the second attempt to connect is libzmq's.
#[test]
fn with_keys_no_icmp_error_for_every_second_attempt_ends_the_process() -> Result<()> {
    let pair = start_with_keys()?;
    // The kernel would send only one error per second.
    pair.machines[1].namespace.run("sysctl net.ipv4.icmp_ratemask=0")?;
    let failures =
        |peer: PeerStats| peer.connection_failures.refused + peer.connection_failures.unreachable;
    let errors =
        "proto-unreach host-unreach net-unreach port-unreach net-prohib host-prohib admin-prohib";
    for error in errors.split(' ') {
        let every_second = "-p tcp --syn -m statistic --mode nth --every 2 --packet 1";
        let rule =
            pair.machines[1].filter(&format!("{every_second} -j REJECT --reject-with {error}"))?;
        let before = failures(pair.stats());
        for _ in 0..4 {
            pair.machines[0].reset_connections(&pair.machines[1])?;
            pair.exchange()?;
        }
        assert!(failures(pair.stats()) > before, "{error}: {:?}", pair.stats());
        rule.heal()?;
    }
    Ok(())
}

/// The firewalls reset connections at random packets, also at those of handshakes.
#[test]
fn with_keys_a_thousand_resets_at_any_moment_lose_no_message() -> Result<()> {
    let pair = start_with_keys()?;
    for machine in &pair.machines {
        let random = "-p tcp ! --tcp-flags RST RST -m statistic --mode random --probability 0.02";
        machine.filter(&format!("{random} -j REJECT --reject-with tcp-reset"))?;
    }
    let mut resets = 0;
    while resets < 1_000 {
        pair.exchange()?;
        resets = 0;
        for machine in &pair.machines {
            let count =
                machine.namespace.run("iptables -w -nvxL INPUT | awk '/REJECT/ { print $1 }'")?;
            resets += count.trim().parse::<u64>()?;
        }
    }
    Ok(())
}

/// Starts two servers on a link that silently drops the large packets of server 1.
fn start_with_mtu_black_hole(tcp_mtu_probing: u8) -> Result<Pair> {
    let machines = network::machines(2)?;
    machines[0].namespace.run(&format!("sysctl net.ipv4.tcp_mtu_probing={tcp_mtu_probing}"))?;
    // Otherwise the kernel passes several packets on as one.
    machines[0].namespace.run("ip link set eth0 gso_max_segs 1")?;
    machines[1].filter("-p tcp -m length --length 1401: -j DROP")?;
    let pair = Pair::start_on(machines)?;
    pair.one.mailbox.outbox.send(Envelope::to(TWO, vec![7; 20_000]))?;
    Ok(pair)
}

#[test]
fn a_connection_is_kept_while_the_kernel_probes_its_mtu() -> Result<()> {
    let pair = start_with_mtu_black_hole(1)?;
    receive(&pair.two.mailbox);
    pair.exchange()?;
    assert_eq!(pair.stats().connection_failures.silent, 0);
    assert_eq!(pair.stats().resent, 0);
    Ok(())
}

#[test]
fn a_connection_that_loses_large_packets_is_reported() -> Result<()> {
    let pair = start_with_mtu_black_hole(0)?;
    await_peers(&pair.one.server, |peer| peer.connection_failures.silent > 1);
    Ok(())
}

/// The servers start while the kernel still checks whether another machine uses the same address.
#[test]
fn new_global_and_link_local_ipv6_addresses_work() -> Result<()> {
    for (prefix, scope) in [("fd00", ""), ("fe80", "%eth0")] {
        let machines = network::machines(2)?;
        for (host, machine) in (1..).zip(&machines) {
            machine.namespace.run(&format!("ip address add {prefix}::{host}/64 dev eth0"))?;
        }
        let servers = servers_at([1, 2].map(|host| format!("[{prefix}::{host}{scope}]:4000")));
        Pair::start_at(&servers, machines)?.exchange()?;
    }
    Ok(())
}

#[test]
fn a_large_message_resumes_after_a_reset() -> Result<()> {
    const BYTES: usize = 64 << 20;
    let pair = Pair::start()?;
    pair.machines[0].limit(100_000_000)?;
    pair.one.mailbox.outbox.send(Envelope::to(TWO, vec![7; BYTES]))?;
    for sixths in 1..6 {
        await_peers(&pair.two.server, |peer| peer.bytes_received > sixths * BYTES as u64 / 6);
        pair.machines[1].reset_connections(&pair.machines[0])?;
    }
    assert_eq!(receive(&pair.two.mailbox).msg.len(), BYTES);
    let sent = pair.machines[0].namespace.run("awk '/eth0/ { print $10 }' /proc/net/dev")?;
    let overhead = sent.trim().parse::<f64>()? / BYTES as f64 - 1.0;
    assert!(overhead < 0.15, "{overhead}");
    Ok(())
}

/// The buffers of the kernel and of libzmq must stay short.
#[test]
fn small_messages_overtake_a_stream_that_fills_the_link() -> Result<()> {
    let pair = Pair::start()?;
    pair.machines[0].limit(10_000_000)?;
    let stream = pair.one.server.outbox_to(TWO).unwrap();
    let bulk = Envelope::to(TWO, vec![7; 1 << 20]);
    thread::spawn(move || while stream.send(bulk.clone()).is_ok() {});
    for _ in 0..3 {
        receive(&pair.two.mailbox);
    }
    let mut bulk_messages = 0;
    for _ in 0..100 {
        pair.one.mailbox.outbox.send(Envelope::to(TWO, "ping"))?;
        while receive(&pair.two.mailbox).msg != "ping" {
            bulk_messages += 1;
        }
    }
    // The link carries 18 MiB in 100 times 150 ms.
    assert!(bulk_messages < 18, "{bulk_messages} MiB arrived with 100 pings");
    pair.one.server.abort();
    Ok(())
}
