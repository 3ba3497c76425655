//! Peers that are listed by host name.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use harness::{BOUND, try_poll};
use lab::servers::{ONE, TWO};
use lab::waits::{await_all_up, await_peers};
use socket2::{Domain, Socket, Type};

use crate::{Running, exchange, servers_at, with_hosts};

#[test]
fn a_silent_dns_server_delays_neither_other_peers_nor_the_shutdown() -> Result<()> {
    with_hosts(|_hosts| {
        let dns = UdpSocket::bind("127.0.0.1:53")?;
        dns.set_read_timeout(Some(BOUND))?;
        let servers = servers_at(["127.0.0.1:4001", "127.0.0.1:4002", "three.test:4003"]);
        let one = Running::from(servers.start_with(ONE, |builder| builder.linger(Duration::ZERO))?);
        let (_, resolver) = dns.recv_from(&mut [0; 512])?;
        let two = Running::from(servers.start_with(TWO, |builder| builder.linger(Duration::ZERO))?);
        exchange(&one, &two)?;
        // Without a linger time, the last acknowledgement may come too late.
        let _ = one.server.shutdown();
        assert!(UdpSocket::bind(resolver).is_err(), "the first lookup has already timed out");
        Ok(())
    })
}

#[test]
fn a_peer_is_found_at_any_current_address_of_its_name() -> Result<()> {
    with_hosts(|hosts| {
        let servers = servers_at(["127.0.0.1:4001", "two.test:4002"]);
        let one = Running::from(servers.start(ONE)?);
        await_peers(&one.server, |peer| peer.connection_failures.name > 0);
        for (addresses, listen) in [
            (&["127.0.0.2"][..], "127.0.0.2:4002"),
            (&["127.0.0.3", "127.0.0.4"], "127.0.0.3:4002"),
            (&["127.0.0.5", "127.0.0.6"], "127.0.0.6:4002"),
            (&["::1"], "[::1]:4002"),
        ] {
            hosts.set("two.test", addresses)?;
            let two = Running::from(servers.start_with(TWO, |builder| builder.listen(listen))?);
            exchange(&one, &two)?;
            await_peers(&one.server, |peer| peer.acknowledged == peer.accepted);
            two.server.abort();
        }
        Ok(())
    })
}

/// The heartbeat is so long that no connection is replaced for its silence.
#[test]
fn a_late_peer_is_found_although_its_name_also_leads_to_this_server() -> Result<()> {
    with_hosts(|hosts| {
        hosts.set("two.test", &["127.0.0.1", "127.0.0.2"])?;
        let servers = servers_at(["127.0.0.1:4001", "two.test:4001"]);
        let start = |pid, address| {
            servers.start_with(pid, |builder| {
                builder.listen(address).heartbeat(2 * BOUND).peer_timeout(6 * BOUND)
            })
        };
        let one = Running::from(start(ONE, "127.0.0.1:4001")?);
        await_peers(&one.server, |peer| peer.connection_failures.refused > 0);
        let two = Running::from(start(TWO, "127.0.0.2:4001")?);
        exchange(&one, &two)
    })
}

#[test]
fn with_keys_no_flood_displaces_a_peer_that_restarts_at_another_address() -> Result<()> {
    with_hosts(|hosts| {
        hosts.set("two.test", &["127.0.0.2"])?;
        let servers = servers_at(["127.0.0.1:4001", "two.test:4002"]).with_keys();
        let one = Running::from(servers.start(ONE)?);
        let two = Running::from(servers.start(TWO)?);
        exchange(&one, &two)?;
        two.server.shutdown()?;

        hosts.set("two.test", &["127.0.0.3"])?;
        let target = servers.url(ONE).parse()?;
        let observe = || outlasts_flood(Ipv4Addr::new(127, 0, 0, 3), target);
        try_poll("a place for the new address", observe, |has_place| *has_place)?;
        Ok(())
    })
}

/// Returns whether a connection from `source` is still open when a later flood displaces its own
/// connections.
fn outlasts_flood(source: Ipv4Addr, target: SocketAddr) -> Result<bool> {
    let connect = |source: Ipv4Addr| -> Result<TcpStream> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        socket.connect(&target.into())?;
        socket.set_read_timeout(Some(BOUND))?;
        Ok(socket.into())
    };
    let mut earlier = connect(source)?;
    let first = Ipv4Addr::new(127, 1, 0, 1).to_bits();
    let mut flood = Vec::new();
    for number in 0..300 {
        flood.push(connect(Ipv4Addr::from_bits(first + number))?);
    }
    // Connections of the same age may be closed in any order, so this waits for a much later one.
    assert_eq!(flood[40].read(&mut [0])?, 0);
    earlier.set_nonblocking(true)?;
    Ok(earlier.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
}

/// Its name may be unknown at first, or resolve to a loopback address, as on Debian.
#[test]
fn a_server_need_not_know_its_own_address() -> Result<()> {
    with_hosts(|hosts| {
        let servers = servers_at(["one.test:4001", "127.0.0.1:4002"]);
        let one = Running::from(servers.start(ONE)?);
        for address in ["127.0.1.1", "127.0.0.7"] {
            hosts.set("one.test", &[address])?;
            let two = Running::from(servers.start(TWO)?);
            exchange(&two, &one)?;
            await_peers(&one.server, |peer| peer.acknowledged == peer.accepted);
            two.server.abort();
        }
        Ok(())
    })
}

#[test]
fn connecting_to_a_name_does_not_wait_for_a_heartbeat() -> Result<()> {
    with_hosts(|hosts| {
        hosts.set("both.test", &["127.0.0.1"])?;
        let servers = servers_at(["both.test:4001", "both.test:4002"]);
        let start =
            |pid| servers.start_with(pid, |it| it.heartbeat(2 * BOUND).peer_timeout(6 * BOUND));
        for (_, server) in &[start(ONE)?, start(TWO)?] {
            await_all_up(server);
        }
        Ok(())
    })
}
