//! Measures three servers of `raft-kv` with a large state.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use harness::{Site, free_address, status_field};
use replication_lab::disk::durable_directory;
use replication_lab::service::{PIDS, log_file};
use serde_json::json;
use service_harness::{Cluster, ServiceSite};

const CLIENTS: usize = 48;
const VALUE_BYTES: usize = 100_000;
const BOUND: Duration = Duration::from_secs(300);

/// Fills three servers of raft-kv at full speed, restarts a follower, and then wipes it.
#[derive(Parser)]
struct Args {
    /// The size of the values together
    #[arg(long, default_value_t = 2_000)]
    megabytes: usize,
    /// Print the log of each server at the end
    #[arg(long)]
    logs: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut cluster = start()?;
    let result = measure(&mut cluster, args.megabytes * 1_000_000 / VALUE_BYTES);
    if args.logs || result.is_err() {
        for pid in PIDS {
            io::copy(&mut File::open(log_file(cluster.site(), pid))?, &mut io::stdout())?;
        }
    }
    result
}

fn start() -> Result<Cluster> {
    let program = replication_lab::programs::optimized_raft_kv()?;
    let site = Site::from(durable_directory()?);
    site.configure(&harness::configuration(&PIDS.map(|pid| (pid, free_address().to_string()))));
    site.set_info("clients", |_| json!(free_address()));
    site.set_info("metrics", |_| json!(free_address()));
    site.set_info("folder", |pid| json!(site.data(pid)));
    let cluster = Cluster::new(site.with_keys(), move |site, pid| {
        let log = File::options().append(true).create(true).open(log_file(site, pid));
        let mut server = site.server_command(&program, pid, &[]);
        server.stdout(log.expect("the site is writable"));
        server
    });
    let mut cluster = cluster.with_bound(BOUND);
    for pid in PIDS {
        cluster.start(pid)?;
    }
    Ok(cluster)
}

fn measure(cluster: &mut Cluster, keys: usize) -> Result<()> {
    let leader = settle(cluster)?;
    let first_term = cluster.metric(leader, "raft_replica_term")?;
    let started = Instant::now();
    let longest_write = fill(cluster, keys)?;
    println!("filled in {:.1?}; the longest write took {longest_write:.1?}", started.elapsed());

    let leader = settle(cluster)?;
    println!("elections: {}", cluster.metric(leader, "raft_replica_term")? - first_term);
    for pid in PIDS {
        println!("server {pid} peaked at {}", peak_memory(cluster, pid)?);
    }

    let follower = leader % 3 + 1;
    cluster.kill(follower)?;
    println!("a follower restarted {}", bring_back(cluster, follower, keys)?);
    cluster.wipe(follower)?;
    println!("a wiped follower rejoined {}", bring_back(cluster, follower, keys)?);
    Ok(())
}

/// Writes all keys through all servers. Returns the longest time that one write took.
fn fill(cluster: &Cluster, keys: usize) -> Result<Duration> {
    thread::scope(|scope| {
        let spawn = |client| {
            let address = cluster.address(PIDS[client % PIDS.len()]);
            scope.spawn(move || write(address, (client..keys).step_by(CLIENTS)))
        };
        let clients: Vec<_> = (0..CLIENTS).map(spawn).collect();
        clients.into_iter().try_fold(Duration::ZERO, |longest, client| {
            Ok(longest.max(client.join().expect("a client has panicked")?))
        })
    })
}

/// Writes one key after the other. Returns the longest time that one took, with its retries.
fn write(address: SocketAddr, keys: impl Iterator<Item = usize>) -> Result<Duration> {
    let mut connection = Connection::open(address)?;
    let mut longest = Duration::ZERO;
    for key in keys {
        // The values differ, because raft-kv lets equal ones share their memory after a restart.
        let value = format!("{key:010}").repeat(VALUE_BYTES / 10);
        let started = Instant::now();
        while connection.call(&["SET", &key.to_string(), &value])? != "+OK" {
            ensure!(started.elapsed() < BOUND, "the cluster refuses the key {key}");
            thread::sleep(Duration::from_millis(10));
        }
        longest = longest.max(started.elapsed());
    }
    Ok(longest)
}

/// Starts a server, and waits until it votes and has all keys. Describes what that took.
fn bring_back(cluster: &mut Cluster, pid: u32, keys: usize) -> Result<String> {
    let started = Instant::now();
    cluster.start(pid)?;
    settle(cluster)?;
    cluster.retry(|cluster| {
        let count = Connection::open(cluster.address(pid))?.call(&["DBSIZE"])?;
        ensure!(count == format!(":{keys}"), "server {pid} answers {count} instead of {keys}");
        Ok(())
    })?;
    Ok(format!("in {:.1?}, and peaked at {}", started.elapsed(), peak_memory(cluster, pid)?))
}

/// Waits until each server sees three voters and a leader, and returns that leader. Unlike
/// [`Cluster::settle`], this does not need the path `/ready`, which only a service has.
fn settle(cluster: &mut Cluster) -> Result<u32> {
    cluster.retry(|cluster| {
        for pid in PIDS {
            let tolerance = cluster.metric(pid, "raft_replica_failure_tolerance")?;
            ensure!(tolerance == 1.0, "server {pid} sees too few voters");
        }
        let leader = cluster.metric(PIDS[0], "raft_replica_leader")? as u32;
        ensure!(PIDS.contains(&leader), "there is no leader");
        Ok(leader)
    })
}

fn peak_memory(cluster: &Cluster, pid: u32) -> Result<String> {
    let kibibytes = status_field(cluster.process(pid)?.id(), "VmHWM")?;
    Ok(format!("{:.2} GiB", kibibytes as f64 / f64::from(1 << 20)))
}

/// A Redis client for requests whose reply has one line.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(BOUND))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn call(&mut self, words: &[&str]) -> Result<String> {
        let mut request = format!("*{}\r\n", words.len());
        request.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut reply = String::new();
        ensure!(self.0.read_line(&mut reply)? > 0, "the server has closed the connection");
        Ok(reply.trim_end().to_owned())
    }
}
