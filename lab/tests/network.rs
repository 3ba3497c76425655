//! Two servers on two machines whose network fails. The machines are network namespaces, which need
//! root.
//!
//! Each test prints how long the recovery took: `cargo test --test network -- --nocapture`.

use std::thread;
use std::time::{Duration, Instant};

use lab::load::{Outcome, await_stats, under_load};
use lab::netns::Machines;
use lab::{await_all_up, receive, shut_down, until_end};
use raft_cluster::crossbeam_channel::tick;
use raft_cluster::{Bytes, Envelope, Event, Mailbox, PeerState, Pid, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

/// The default peer timeout.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a server on each machine.
fn start(machines: &Machines) -> Vec<(Mailbox, Server)> {
    let config = machines.config();
    let start =
        |pid| lab::keys::start(&config, pid, |it| it.window(1 << 20).outbox_capacity(64)).unwrap();
    vec![machines.on(0, || start(ONE)), machines.on(1, || start(TWO))]
}

/// Waits until this many more messages are acknowledged in each direction. Returns how long it
/// took.
fn await_progress(servers: &[Server], messages: u64) -> Duration {
    let started = Instant::now();
    for (server, peer) in servers.iter().zip([TWO, ONE]) {
        let before = server.stats_of(peer).unwrap().acknowledged;
        await_stats(server, peer.as_u32(), |stats| stats.acknowledged >= before + messages);
    }
    started.elapsed()
}

fn assert_never_down(outcome: &Outcome) {
    assert_eq!(outcome.count(|event| matches!(event, Event::Down(_))), 0);
}

#[test]
fn reset_connections_lose_no_messages() {
    let machines = Machines::new().unwrap();
    let mut resets = 0;
    let outcome = under_load(start(&machines), 256, |servers| {
        for round in 0..50 {
            await_progress(servers, 1);
            resets += machines.reset_connections(round % 2);
        }
        await_progress(servers, 1);
    });
    assert!(resets > 0, "this kernel cannot reset connections");
    outcome.assert_clean();
    assert_never_down(&outcome);
    outcome.verdict().show("connections reset by the kernel, `ss -K`", resets);
}

#[test]
fn lost_packets_lose_no_messages() {
    let machines = Machines::new().unwrap();
    let impairment = machines.impair().unwrap();
    let outcome = under_load(start(&machines), 256, |servers| {
        await_progress(servers, 10_000);
    });
    outcome.assert_clean();
    assert_never_down(&outcome);
    outcome.verdict().show(&format!("5 % of the packets lost ({impairment:?})"), 1);
}

/// Cuts the line from these machines for longer than the peer timeout, and checks the recovery.
fn recover_from_partition(cut: &[usize]) {
    let machines = Machines::new().unwrap();
    let mut took = Duration::ZERO;
    let outcome = under_load(start(&machines), 256, |servers| {
        await_progress(servers, 1_000);
        cut.iter().for_each(|from| machines.cut(*from));
        for (server, peer) in servers.iter().zip([2, 1]) {
            // TCP stops sending to a machine that does not answer. So even after a cut in one
            // direction, both servers can report `Down`.
            let hears = !cut.contains(&(peer as usize - 1));
            await_stats(server, peer, |stats| match stats.state {
                PeerState::OneWay => hears,
                state => state == PeerState::Down,
            });
        }
        cut.iter().for_each(|from| machines.join(*from));
        took = await_progress(servers, 1);
    });
    println!("cut from {cut:?}: recovered in {took:?}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    outcome.assert_nothing_unreported().show("partition longer than the peer timeout", cut.len());
}

#[test]
fn messages_flow_soon_after_a_partition() {
    [&[0][..], &[1], &[0, 1]].into_iter().for_each(recover_from_partition);
}

#[test]
fn connections_that_a_firewall_forgets_are_replaced_before_the_peer_timeout() {
    let machines = Machines::new().unwrap();
    let mut took = Duration::ZERO;
    let outcome = under_load(start(&machines), 256, |servers| {
        await_progress(servers, 1_000);
        assert_eq!(
            machines.forget_connections(),
            Ok(2),
            "there is one connection in each direction"
        );
        took = await_progress(servers, 1_000);
    });
    println!("recovered in {took:?}");
    assert!(took < PEER_TIMEOUT, "{took:?}");
    outcome.assert_clean();
    assert_never_down(&outcome);
}

#[test]
fn an_idle_connection_that_a_firewall_forgets_is_replaced() {
    let machines = Machines::new().unwrap();
    let servers = start(&machines);
    servers.iter().for_each(|(_, server)| await_all_up(server));
    machines.forget_connections().unwrap();
    let started = Instant::now();
    servers[0].0.outbox.send(Envelope::to(TWO, "there?")).unwrap();
    let question = receive(&servers[1].0);
    servers[1].0.outbox.send(question.reply("here")).unwrap();
    assert_eq!(receive(&servers[0].0).msg, "here");
    println!("there and back in {:?}", started.elapsed());
    assert!(started.elapsed() < PEER_TIMEOUT, "{:?}", started.elapsed());
}

#[test]
fn a_machine_is_found_when_it_returns_to_the_network() {
    /// The longest wait between two attempts to connect, plus the handshake.
    const RECOVERY: Duration = Duration::from_secs(13);
    let machines = Machines::new().unwrap();
    let mut took = Duration::ZERO;
    let outcome = under_load(start(&machines), 256, |servers| {
        await_progress(servers, 1_000);
        machines.vanish(1);
        for (server, peer) in servers.iter().zip([2, 1]) {
            await_stats(server, peer, |stats| stats.state == PeerState::Down);
        }
        let started = machines.come_back(1);
        await_progress(servers, 1);
        took = started.elapsed();
    });
    println!("recovered in {took:?}");
    assert!(took < RECOVERY, "{took:?}");
    outcome.assert_nothing_unreported().show("a machine leaves the network and returns", 1);
}

#[test]
fn a_large_message_resumes_after_a_reset() {
    const BYTES: usize = 64 << 20;
    let machines = Machines::new().unwrap();
    machines.limit(100_000_000).unwrap();
    let servers = start(&machines);
    servers.iter().for_each(|(_, server)| await_all_up(server));
    let [(one, _server_one), (two, _server_two)] = servers.try_into().ok().unwrap();
    let (started, before) = (Instant::now(), machines.sent_bytes(0));
    one.outbox.send(Envelope::to(TWO, vec![7; BYTES])).unwrap();
    let arrival = thread::spawn(move || receive(&two).msg.len());
    for _ in tick(Duration::from_secs(1)) {
        if arrival.is_finished() {
            break;
        }
        machines.reset_connections(1);
    }
    assert_eq!(arrival.join().unwrap(), BYTES);
    let ratio = (machines.sent_bytes(0) - before) as f64 / BYTES as f64;
    println!("{:?}, and {ratio:.3} times the bytes of the message", started.elapsed());
    assert!(ratio < 1.15, "{ratio}");
}

#[test]
fn small_messages_overtake_a_stream_that_fills_the_line() {
    let machines = Machines::new().unwrap();
    machines.limit(10_000_000).unwrap();
    let servers = start(&machines);
    servers.iter().for_each(|(_, server)| await_all_up(server));
    let [(one, server_one), (two, server_two)] = servers.try_into().ok().unwrap();
    let stream = server_one.outbox_to(TWO).unwrap();
    // Both threads end with the server.
    thread::spawn(move || {
        let message = Bytes::from(vec![7; 1 << 20]);
        while stream.send(Envelope::to(TWO, message.clone())).is_ok() {}
    });
    thread::spawn(move || {
        let pings = until_end(&two.inbox).filter(|envelope| envelope.msg == "ping");
        pings.for_each(|ping| drop(two.outbox.send(ping.reply("pong"))));
    });
    await_stats(&server_one, 2, |peer| peer.acknowledged > 2);
    let mut round_trips: Vec<_> = (0..100)
        .map(|_| {
            let sent = Instant::now();
            one.outbox.send(Envelope::to(TWO, "ping")).unwrap();
            receive(&one);
            sent.elapsed()
        })
        .collect();
    round_trips.sort();
    println!(
        "median {:?}, 90 % {:?}, longest {:?}",
        round_trips[50], round_trips[90], round_trips[99]
    );
    assert!(round_trips[90] < Duration::from_millis(150), "{round_trips:?}");
    shut_down(server_two);
    shut_down(server_one);
}
