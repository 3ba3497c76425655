//! Networks that libzmq alone does not survive, or does not recover from. The machines are network
//! namespaces, which need root.

use lab::load::await_stats;
use lab::netns::Machines;
use lab::{await_all_up, receive, shut_down};
use raft_cluster::{Config, Envelope, Mailbox, PeerStats, Pid, Server};

const TWO: Pid = Pid::new(2);

/// The size of a message that takes several packets.
const LARGE: usize = 20_000;

/// Starts a server on each machine.
fn start(machines: &Machines, config: &Config) -> [(Mailbox, Server); 2] {
    [0, 1].map(|side| {
        let pid = Pid::new(side as u32 + 1);
        machines.on(side, || lab::keys::start(config, pid, |builder| builder).unwrap())
    })
}

fn failed(stats: &PeerStats) -> u64 {
    let failures = &stats.connection_failures;
    failures.refused + failures.unanswered + failures.unreachable
}

/// libzmq aborts the process when it connects and receives the first of these answers.
#[test]
fn no_answer_of_a_firewall_ends_the_process() {
    let machines = Machines::new().unwrap();
    machines.reject(1, Some("tcp-reset"));
    let [(one, server_one), (two, server_two)] = start(&machines, &machines.config());
    let answers = ["proto", "host", "net", "port"].map(|what| format!("icmp-{what}-unreachable"));
    let answers = answers.into_iter().chain(["icmp-admin-prohibited".to_owned()]);
    for answer in answers {
        machines.reject(1, Some(&answer));
        let before = failed(&server_one.stats_of(TWO).unwrap());
        await_stats(&server_one, 2, |stats| failed(stats) > before + 2);
    }
    machines.reject(1, None);
    one.outbox.send(Envelope::to(TWO, "there?")).unwrap();
    assert_eq!(receive(&two).msg, "there?");
    drop((one, two));
    shut_down(server_one);
    shut_down(server_two);
}

/// A new connection would have to find out again which packets get lost.
#[test]
fn a_connection_is_kept_while_the_kernel_repairs_it() {
    let machines = Machines::new().unwrap();
    machines.probe_mtu(0, true);
    machines.lose_large_packets(1);
    let [(one, server_one), (two, _server_two)] = start(&machines, &machines.config());
    await_all_up(&server_one);
    for id in 0..10 {
        one.outbox.send(Envelope::to(TWO, vec![7; LARGE]).with_id(id)).unwrap();
        assert_eq!(receive(&two).msg_id, id);
    }
    let stats = server_one.stats_of(TWO).unwrap();
    assert_eq!((stats.connection_failures.silent, stats.resent), (0, 0));
}

#[test]
fn a_connection_that_loses_large_packets_is_reported() {
    let machines = Machines::new().unwrap();
    machines.lose_large_packets(1);
    let [(one, server_one), _two] = start(&machines, &machines.config());
    await_all_up(&server_one);
    one.outbox.send(Envelope::to(TWO, vec![7; LARGE])).unwrap();
    await_stats(&server_one, 2, |stats| stats.connection_failures.silent > 1);
}

#[test]
fn link_local_addresses_can_name_the_network_interface() {
    let machines = Machines::new().unwrap();
    let servers = start(&machines, &machines.link_local_config());
    servers.iter().for_each(|(_, server)| await_all_up(server));
}
