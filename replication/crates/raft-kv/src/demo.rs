//! Kills the leader of three servers while a client counts.

use std::io::{BufRead, BufReader, Lines, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use raft_replica::SecretKey;
use serde_json::json;

const COUNTERS: u64 = 100;

/// How long the client counts in each phase.
const PHASE: Duration = Duration::from_secs(2);

/// Only libzmq can connect servers without keys.
const NEEDS_KEYS: bool = !cfg!(feature = "zmq");

pub fn run() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let config = write_config(directory.path())?;
    let start = |pid| Server::start(pid, &config);

    println!("Three servers start. Each is a process with its own copy of the data.");
    let mut servers = [start(1)?, start(2)?, start(3)?];
    let leader = servers[0].await_leader()?;
    let follower = leader % 3 + 1;
    let mut total = 0;

    println!("Server {leader} leads. A client of server {follower} counts.");
    servers[follower - 1].count(&mut total)?;

    println!("Server {leader} is killed with `kill -9`. The client continues.");
    servers[leader - 1].process.kill()?;
    servers[follower - 1].count(&mut total)?;

    println!("Server {leader} starts again, and catches up.");
    servers[leader - 1] = start(leader)?;
    servers[follower - 1].count(&mut total)?;

    println!("Each reply was the next number: nothing was lost, and nothing was counted twice.");
    compare(&mut servers)
}

fn write_config(directory: &Path) -> Result<PathBuf> {
    let mut servers = Vec::new();
    for pid in 1..=3 {
        let path = format!("{}/{pid}", directory.display());
        let info = json!({"clients": "127.0.0.1:0", "folder": path});
        let mut server = json!({"mypid": pid, "url": format!("ipc://{path}.socket"), "info": info});
        if NEEDS_KEYS {
            let key = SecretKey::generate().context("cannot generate a key")?;
            key.save(format!("{path}.key"))?;
            server["public_key"] = json!(key.public_key().to_string());
        }
        servers.push(server);
    }
    let file = directory.join("config.json");
    let config = json!({"object": {"total": 3, "Servers": servers}});
    fs::write(&file, config.to_string())?;
    Ok(file)
}

fn compare(servers: &mut [Server]) -> Result<()> {
    let mut checksums = Vec::new();
    for (pid, server) in (1..).zip(servers) {
        let keys = server.request("DBSIZE")?;
        let checksum = server.request("DEBUG DIGEST")?;
        println!("  server {pid} has {keys} counters with the checksum {checksum}");
        checksums.push(checksum);
    }
    checksums.dedup();
    ensure!(checksums.len() == 1, "the copies differ");
    println!("All copies are equal.");
    Ok(())
}

/// A server, and a client of it.
struct Server {
    process: Process,
    output: Lines<BufReader<ChildStdout>>,
    client: BufReader<TcpStream>,
}

impl Server {
    fn start(pid: usize, config: &Path) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("--pid").arg(pid.to_string());
        command.arg("--config").arg(config);
        if NEEDS_KEYS {
            command.arg("--secret-key").arg(config.with_file_name(format!("{pid}.key")));
        }
        command.env_remove("RUST_LOG");
        command.stdout(Stdio::piped());
        let mut process = Process(command.spawn()?);
        let stdout = process.0.stdout.take().context("a server has no output")?;
        let mut output = BufReader::new(stdout).lines();
        let address = loop {
            let line = output.next().context("a server has not started")??;
            if let Some((_, address)) = line.split_once("waits for clients at ") {
                break address.to_owned();
            }
        };
        let client = BufReader::new(TcpStream::connect(address)?);
        Ok(Self { process, output, client })
    }

    fn await_leader(&mut self) -> Result<usize> {
        for line in &mut self.output {
            let line = line?;
            let words: Vec<_> = line.split(' ').collect();
            if let [.., "server", pid, "leads"] = words[..] {
                return Ok(pid.parse()?);
            }
        }
        bail!("a server has stopped before the first election")
    }

    /// Increments the counters in turn, and checks each reply.
    fn count(&mut self, total: &mut u64) -> Result<()> {
        let begun = Instant::now();
        let before = *total;
        let mut slowest = Duration::ZERO;
        while begun.elapsed() < PHASE {
            let sent = Instant::now();
            let request = format!("INCR counter-{}", *total % COUNTERS);
            let reply: u64 = self.request(&request)?.parse()?;
            ensure!(reply == *total / COUNTERS + 1, "the reply after {total} additions is {reply}");
            slowest = slowest.max(sent.elapsed());
            *total += 1;
        }
        println!("  {} additions. The slowest took {slowest:.0?}.", *total - before);
        Ok(())
    }

    /// Sends an inline command, whose reply must be an integer or a status.
    fn request(&mut self, command: &str) -> Result<String> {
        self.client.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let reply = (&mut self.client).lines().next().context("a server has stopped")??;
        let value =
            reply.strip_prefix([':', '+']).with_context(|| format!("{command}: {reply}"))?;
        Ok(value.to_owned())
    }
}

/// Kills the process when it is dropped.
struct Process(Child);

impl Process {
    fn kill(&mut self) -> Result<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("cannot stop process {}: {error}", self.0.id());
        }
    }
}
