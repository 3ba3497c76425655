//! Counts the file descriptors of a server that is connected to all its peers.

use std::fs;

use anyhow::Result;
use harness::raise_open_file_limit;
use lab::BOUND;
use lab::servers::{ONE, Servers};
use lab::table::{Sample, Table};
use lab::waits::{await_all_up, receive};
use lab::worker::{self, Worker};
use raft_cluster::Envelope;

fn main() -> Result<()> {
    if let Some(servers) = worker::role()? {
        return run_first_server(&servers);
    }
    raise_open_file_limit();
    let mut table = Table::default();
    for count in [2, 3, 5, 17] {
        let row = format!("{count} servers");
        let servers = Servers::on_loopback(count);
        table.record(&row, "without TLS", Sample::Count(measure(&servers)?));
        let servers = Servers::on_loopback(count).with_keys();
        table.record(&row, "with TLS", Sample::Count(measure(&servers)?));
    }
    println!("The file descriptors of one server:\n\n{table}");
    Ok(())
}

/// Runs the peers in this process, and the first server alone in a worker.
fn measure(servers: &Servers) -> Result<usize> {
    let mut peers = Vec::new();
    for &pid in &servers.config()?.pids()[1..] {
        peers.push(servers.start(pid)?);
    }
    let mut worker = Worker::spawn(servers)?;
    let descriptors = worker.receive()?;
    worker.join()?;
    for (mailbox, _) in &peers {
        receive(mailbox);
    }
    Ok(descriptors)
}

fn run_first_server(servers: &Servers) -> Result<()> {
    let before = open_descriptors()?;
    let (mailbox, server) = servers.start(ONE)?;
    await_all_up(&server);
    // An acknowledged message shows that the connections in both directions are open.
    mailbox.outbox.send(Envelope::broadcast("hello"))?;
    for peer in server.peers() {
        server.flush(peer, BOUND)?;
    }
    worker::respond(&(open_descriptors()? - before))
}

fn open_descriptors() -> Result<usize> {
    Ok(fs::read_dir("/proc/self/fd")?.count())
}
