//! Parties without a key cannot slow down a server with keys, keep out its peers, or blame their
//! keys.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{BOUND, free_address};
use lab::flood::Flood;
use lab::servers::{ONE, Servers, THREE};
use socket2::{Domain, SockRef, Socket, Type};

use crate::victim::{Request, Victim, assert_echoes, connect, options};
use crate::{await_close, send};

/// Returns the first record that a real server sends.
fn client_hello() -> Result<Vec<u8>> {
    let listener = TcpListener::bind(free_address())?;
    let servers = Servers::at([free_address(), listener.local_addr()?]).with_keys();
    let (_mailbox, server) = servers.start(ONE)?;
    let (mut stream, _) = listener.accept()?;
    let mut record = vec![0; 5];
    stream.read_exact(&mut record)?;
    let length = u16::from_be_bytes([record[3], record[4]]);
    stream.take(length.into()).read_to_end(&mut record)?;
    server.abort();
    Ok(record)
}

/// Returns how many round trips the victim answers in two seconds, with a pause of 5 ms after each.
fn count_round_trips(victim: &Victim) -> u32 {
    let end = Instant::now() + Duration::from_secs(2);
    let mut count = 0;
    while Instant::now() < end {
        victim.round_trip();
        count += 1;
        thread::sleep(Duration::from_millis(5));
    }
    count
}

/// The flood of another server takes as much of the machine, so it is the baseline.
#[test]
fn a_flood_of_client_hellos_leaves_a_server_half_of_its_rate() -> Result<()> {
    let mut victim = Victim::with_keys()?;
    let bystander = Victim::with_keys()?;
    let bytes = client_hello()?;
    for addresses in [1, 1_000] {
        let flood = |target| Flood { target, per_second: 7_000, addresses, bytes: bytes.clone() };
        let baseline = flood(bystander.address).during(|| Ok(count_round_trips(&victim)))?;
        let flooded = flood(victim.address).during(|| Ok(count_round_trips(&victim)))?;
        println!("{addresses} addresses: {flooded} round trips instead of {baseline}");
        assert!(flooded * 2 >= baseline);
    }
    assert!(victim.assert_unharmed(32)?.rejected > 1_000);
    Ok(())
}

#[test]
fn a_distant_peer_connects_during_a_flood_from_many_addresses() -> Result<()> {
    for bytes in [Vec::new(), client_hello()?] {
        let mut victim = Victim::with_keys()?;
        let mut servers = victim.servers.clone();
        let own_address: SocketAddr = servers.url(THREE).parse()?;
        let source = SocketAddr::new(own_address.ip(), 0);
        let proxy = start_slow_proxy(source, victim.address)?;
        servers.urls.insert(ONE.as_u32(), proxy.to_string());
        let flood = Flood { target: victim.address, per_second: 2_200, addresses: 1_000, bytes };
        flood.during(|| {
            victim.await_report(|report| report.rejected > 100)?;
            let (mailbox, _server) = servers.start_with(THREE, options)?;
            assert_echoes(&mailbox, 0..10);
            Ok(())
        })?;
    }
    Ok(())
}

/// Forwards connections from `source` to `target`, and delays their bytes. Returns its address.
fn start_slow_proxy(source: SocketAddr, target: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind(free_address())?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let server = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            server.bind(&source.into())?;
            server.connect(&target.into())?;
            let server = TcpStream::from(server);
            forward_slowly(client.try_clone()?, server.try_clone()?);
            forward_slowly(server, client);
        }
    });
    Ok(address)
}

fn forward_slowly(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        let mut buffer = [0; 8_192];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            thread::sleep(Duration::from_millis(100));
            to.write_all(&buffer[..length])?;
        }
        to.shutdown(Shutdown::Both)
    });
}

#[test]
fn an_unencrypted_alert_blames_no_key() -> Result<()> {
    const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
    let mut victim = Victim::with_keys()?;
    let before = victim.call(Request::Report)?.rejected;
    let mut incoming = connect(victim.address);
    incoming.write_all(&ACCESS_DENIED)?;
    await_close(incoming);

    // The victim keeps trying to connect to server 3.
    let listener = TcpListener::bind(victim.servers.url(THREE))?;
    for outgoing in listener.incoming().take(3) {
        let mut outgoing = outgoing?;
        outgoing.write_all(&ACCESS_DENIED)?;
        await_close(outgoing);
    }
    let report = victim.await_report(|report| report.rejected > before)?;
    assert_eq!(report.blamed_keys, 0);
    Ok(())
}

#[test]
fn garbage_from_the_url_of_a_peer_takes_bounded_resources() -> Result<()> {
    let mut victim = Victim::with_keys()?;
    let garbage = vec![1; 700_000];
    let listener = TcpListener::bind(victim.servers.url(THREE))?;
    for outgoing in listener.incoming().take(10) {
        let outgoing = outgoing?;
        SockRef::from(&outgoing).set_linger(Some(Duration::ZERO))?;
        outgoing.set_write_timeout(Some(BOUND))?;
        send(outgoing, &garbage);
    }
    drop(listener);
    // An attempt to connect may be in progress.
    let max_descriptors = victim.initial.descriptors + 1;
    victim.await_report(|report| report.descriptors <= max_descriptors)?;
    victim.assert_unharmed(4)?;
    assert_echoes(&victim.start_late_peer()?.0, 0..10);
    Ok(())
}
