//! The process of a server forks, or runs out of file descriptors.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::{iter, process, thread};

use anyhow::Result;
use lab::BOUND;
use lab::servers::{ONE, Servers, TWO};
use lab::waits::await_all_up;
use lab::worker::{self, Worker};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::fork;
use raft_cluster::Server;
use serde::{Deserialize, Serialize};

#[test]
fn a_forked_child_learns_that_it_cannot_use_the_server() -> Result<()> {
    let mut two = Worker::spawn(&(&Servers::on_loopback(2), Scenario::Fork))?;
    let failure_in_child: String = two.receive()?;
    assert!(failure_in_child.contains("forked after the start"), "{failure_in_child}");
    Ok(())
}

#[test]
fn a_connection_waits_until_there_are_descriptors_again() -> Result<()> {
    let servers = Servers::on_loopback(2);
    let mut two = Worker::spawn(&(&servers, Scenario::ExhaustDescriptors))?;
    two.receive::<()>()?;
    let mut connection = TcpStream::connect(servers.url(TWO))?;
    connection.set_read_timeout(Some(BOUND))?;

    two.send(&())?;
    assert!(connection.read(&mut [0])? > 0, "libzmq sends its greeting");
    await_all_up(&servers.start(ONE)?.1);
    Ok(())
}

#[test]
fn with_keys_a_connection_waits_until_there_are_descriptors_again() -> Result<()> {
    let servers = Servers::on_loopback(2).with_keys();
    let mut two = Worker::spawn(&(&servers, Scenario::ExhaustDescriptors))?;
    two.receive::<()>()?;
    let mut connection = TcpStream::connect(servers.url(TWO))?;
    connection.set_read_timeout(Some(BOUND))?;
    connection.write_all(b"no handshake")?;

    // No further connection wakes the server.
    two.send(&())?;
    assert!(connection.read(&mut [0])? > 0, "the server sends an alert");
    await_all_up(&servers.start(ONE)?.1);
    Ok(())
}

#[test]
fn with_keys_idle_connections_leave_most_descriptors_to_the_application() -> Result<()> {
    let servers = Servers::on_loopback(2).with_keys();
    let mut two = Worker::spawn(&(&servers, Scenario::CountFreeDescriptors))?;
    let before: usize = two.receive()?;
    let mut idle = Vec::new();
    for _ in 0..MAX_FILES {
        idle.push(TcpStream::connect(servers.url(TWO))?);
    }
    // The server accepts connections in order, so its alert shows that it has accepted all of them.
    let mut last = TcpStream::connect(servers.url(TWO))?;
    last.set_read_timeout(Some(BOUND))?;
    last.write_all(b"no handshake")?;
    assert!(last.read(&mut [0])? > 0);

    let after: usize = two.call(&())?;
    assert!(after >= before / 2, "{before} free descriptors became {after}");
    Ok(())
}

/// How many descriptors the worker may open.
const MAX_FILES: u64 = 200;

#[derive(Serialize, Deserialize)]
enum Scenario {
    Fork,
    CountFreeDescriptors,
    ExhaustDescriptors,
}

#[test]
#[ignore = "the other tests run it as server 2"]
fn worker() -> Result<()> {
    let Some((servers, scenario)) = worker::role::<(Servers, _)>()? else { return Ok(()) };
    setrlimit(Resource::RLIMIT_NOFILE, MAX_FILES, MAX_FILES)?;
    let mut initial = servers.clone();
    if matches!(scenario, Scenario::ExhaustDescriptors) {
        // The peer is added later. An attempt to connect would hold a descriptor, and free it
        // after all the others have been taken.
        initial.urls.remove(&ONE.as_u32());
    }
    let (_mailbox, server) = initial.start(TWO)?;
    match scenario {
        Scenario::Fork => shut_down_in_child(server),
        Scenario::CountFreeDescriptors => loop {
            let free = exhaust_descriptors().len();
            worker::respond(&free)?;
            worker::request::<()>()?;
        },
        Scenario::ExhaustDescriptors => {
            let files = exhaust_descriptors();
            assert!(servers.start(ONE).is_err(), "libzmq would abort the process");
            server.reconfigure(&servers.config()?)?;
            worker::respond(&())?;
            worker::request::<()>()?;
            drop(files);
            worker::request()
        }
    }
}

fn exhaust_descriptors() -> Vec<File> {
    iter::from_fn(|| File::open("/").ok()).collect()
}

#[allow(unsafe_code, reason = "the test is about `fork`")]
fn shut_down_in_child(server: Server) -> Result<()> {
    // SAFETY: the child uses nothing that another thread may have locked.
    if unsafe { fork() }?.is_parent() {
        loop {
            thread::park();
        }
    }
    server.drainer().drain(BOUND);
    let report = server.shutdown().unwrap_err().report;
    worker::respond(&report.failure.map(|failure| failure.to_string()))?;
    process::exit(0)
}
