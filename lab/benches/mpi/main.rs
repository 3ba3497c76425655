//! Compares a `Job` with Open MPI over TCP, in an exchange from all servers to all.
//!
//! Each server is a process. In a round, it sends some messages to each other server, and then reads
//! as many from them. The contenders take turns, because the speed of a machine drifts.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use lab::process::run;
use lab::servers::{Servers, secret_key};
use lab::table::{Sample, Table};
use lab::worker::{self, Worker};
use raft_cluster::{BoxError, Bytes, Envelope, Job, Mailbox, Pid};
use serde::{Deserialize, Serialize};

const TURNS: u32 = 7;
const MPI: &str = "Open MPI";

/// Makes Open MPI use TCP on loopback, as the job does, instead of shared memory.
const MPI_OPTIONS: &str = "--allow-run-as-root --oversubscribe --mca pml ob1 --mca btl tcp,self \
    --mca btl_tcp_if_include lo --mca oob_tcp_if_include lo";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Load {
    bytes: usize,
    /// How many messages a server sends to each peer in a round.
    messages: usize,
    rounds: u32,
}

const LOADS: [(&str, Load); 4] = [
    ("1 of 8 B", Load { bytes: 8, messages: 1, rounds: 1_500 }),
    ("1,000 of 64 B", Load { bytes: 64, messages: 1_000, rounds: 40 }),
    ("20 of 64 KiB", Load { bytes: 64 << 10, messages: 20, rounds: 60 }),
    ("10 of 1 MiB", Load { bytes: 1 << 20, messages: 10, rounds: 12 }),
];

fn main() -> Result<()> {
    if let Some((servers, pid, load)) = worker::role()? {
        return worker::respond(&take_part(&servers, pid, load)?);
    }
    let folder = tempfile::tempdir()?;
    let program = folder.path().join("exchange");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/mpi/exchange.c");
    run(Command::new("mpicc").args(["-O2", source, "-o"]).arg(&program))?;

    let mut table = Table::with_baseline(MPI);
    for turn in 1..=TURNS {
        eprintln!("turn {turn} of {TURNS}");
        for count in [2, 4] {
            for (name, load) in LOADS {
                let row = format!("{count} servers, {name}");
                let mut record = |column, time: Duration| {
                    table.record(&row, column, Sample::Time(time / load.rounds));
                };
                record("without TLS", measure_job(&Servers::on_loopback(count), load)?);
                record("with TLS", measure_job(&Servers::on_loopback(count).with_keys(), load)?);
                record(MPI, measure_mpi(&program, count, load)?);
            }
        }
    }
    println!("The time for one round:\n\n{table}");
    Ok(())
}

fn measure_mpi(program: &Path, ranks: usize, load: Load) -> Result<Duration> {
    let mut mpirun = Command::new("mpirun");
    mpirun.args(MPI_OPTIONS.split_whitespace()).args(["-n", &ranks.to_string()]).arg(program);
    mpirun.args([load.bytes.to_string(), load.messages.to_string(), load.rounds.to_string()]);
    Ok(Duration::from_secs_f64(run(&mut mpirun)?.trim().parse()?))
}

/// Returns the time that the first server has measured.
fn measure_job(servers: &Servers, load: Load) -> Result<Duration> {
    let mut workers = Vec::new();
    for pid in servers.config()?.pids() {
        workers.push(Worker::spawn(&(servers, pid, load))?);
    }
    let mut times = Vec::new();
    for mut worker in workers {
        times.push(worker.receive()?);
        worker.join()?;
    }
    Ok(times[0])
}

fn take_part(servers: &Servers, pid: Pid, load: Load) -> Result<Duration> {
    let config = servers.config()?;
    let peers: Vec<Pid> = config.pids().iter().copied().filter(|peer| *peer != pid).collect();
    let mut job = Job::new(&config, pid, &peers);
    if config.public_key(pid).is_some() {
        job = job.options(|server| server.secret_key(secret_key(pid)));
    }
    Ok(job.run(|mailbox| exchange(&mailbox, &peers, load))?)
}

/// Returns the time for all rounds but the first, which only warms up.
fn exchange(mailbox: &Mailbox, peers: &[Pid], load: Load) -> Result<Duration, BoxError> {
    let message = Bytes::from(vec![7; load.bytes]);
    let mut began = Instant::now();
    for round in 0..=load.rounds {
        if round == 1 {
            began = Instant::now();
        }
        for _ in 0..load.messages {
            for &peer in peers {
                mailbox.outbox.send(Envelope::to(peer, message.clone()))?;
            }
        }
        for _ in 0..load.messages * peers.len() {
            assert_eq!(mailbox.inbox.recv()?.msg.len(), load.bytes);
        }
    }
    Ok(began.elapsed())
}
