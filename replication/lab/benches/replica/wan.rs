//! Compares large writes over long links with plain TCP to two peers.

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use lab::network::{self, Machine};
use lab::table::{Sample, Table};

use crate::LARGE_BYTES;
use crate::cluster::Cluster;
use crate::load::Load;
use crate::server::Options;

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Lets the congestion windows grow.
const WARM_UP: Duration = Duration::from_secs(3);

pub fn measure(rounds: usize, options: Options, duration: Duration) -> Result<Table> {
    let machines = network::machines(3)?;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        machines[one].delay(&machines[other], ROUND_TRIP / 2)?;
    }
    let row = "bytes per second to each peer, round trip of 100 ms";
    let mut table = Table::with_baseline("plain TCP");
    for _ in 0..rounds {
        let replicated = replicate(&machines, options, duration)?;
        table.record(row, "raft-replica", Sample::PerSecond(replicated));
        let [first, second] = thread::scope(|scope| {
            let senders = [&machines[1], &machines[2]]
                .map(|peer| scope.spawn(|| stream(&machines[0], peer, duration)));
            senders.map(|sender| sender.join().expect("a sender does not panic"))
        });
        table.record(row, "plain TCP", Sample::PerSecond((first? + second?) / 2.0));
    }
    Ok(table)
}

/// Returns the bytes per second of answered writes.
fn replicate(machines: &[Machine], options: Options, duration: Duration) -> Result<f64> {
    let mut cluster = Cluster::on_machines(machines, options, LARGE_BYTES)?;
    let load = Load::Outstanding(256);
    cluster.measure(load, WARM_UP)?;
    Ok(cluster.measure(load, duration)?.per_second * LARGE_BYTES as f64)
}

/// Returns the bytes per second of one connection. Its buffer is full at the start and at the end.
fn stream(from: &Machine, to: &Machine, duration: Duration) -> Result<f64> {
    let listener = to.namespace.enter(|| Ok(TcpListener::bind((to.address, 0))?))?;
    let mut socket = from.namespace.enter(|| Ok(TcpStream::connect(listener.local_addr()?)?))?;
    let receiver = thread::spawn(move || {
        let (mut socket, _) = listener.accept()?;
        io::copy(&mut socket, &mut io::sink())
    });
    let mut send_for = |duration| -> Result<f64> {
        let started = Instant::now();
        let mut bytes = 0;
        while started.elapsed() < duration {
            bytes += socket.write(&[7; LARGE_BYTES])?;
        }
        Ok(bytes as f64 / started.elapsed().as_secs_f64())
    };
    send_for(WARM_UP)?;
    let rate = send_for(duration)?;
    drop(socket);
    receiver.join().expect("a receiver does not panic")?;
    Ok(rate)
}
