//! A primary of Postgres and two standbys on loopback, with a stored function that books an item.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::{Process, Signal, free_address, try_poll};
use lab::process::run;
use lab::table::Sample;
use replication_lab::disk::durable_directory;
use replication_lab::service::PIDS;
use tempfile::TempDir;

const SCHEMA: &str = include_str!("postgres/schema.sql");
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/service/postgres/book.sql");

const SETTINGS: [&str; 9] = [
    // As with Raft, a commit waits for the disks of the primary and of either standby.
    "synchronous_commit=on",
    "synchronous_standby_names=ANY 1 (*)",
    // All data stays in memory, and no checkpoint happens during the benchmark.
    "shared_buffers=1GB",
    "max_wal_size=16GB",
    "checkpoint_timeout=1d",
    "jit=off",
    "log_min_messages=panic",
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
];

/// Each run of pgbench has this many request ids to itself.
const REQUESTS_PER_RUN: u64 = 1 << 40;

pub struct Postgres {
    /// Such as "postgres (PostgreSQL) 18.1".
    pub version: String,
    primary: SocketAddr,
    runs: u64,
    servers: Vec<Process>,
    /// Dropped after the servers.
    directory: TempDir,
}

impl Postgres {
    /// Starts the servers. The items are numbered from 0, and each has this stock.
    pub fn start(items: usize, stock: u32) -> Result<Self> {
        let mut postgres = Self {
            version: run(Command::new("postgres").arg("--version"))?.trim().to_owned(),
            primary: free_address(),
            runs: 0,
            servers: Vec::new(),
            directory: durable_directory()?,
        };
        postgres.start_primary()?;
        for _ in 1..PIDS.len() {
            postgres.start_standby()?;
        }
        postgres.await_standbys()?;
        postgres.execute(SCHEMA)?;
        let numbers = format!("generate_series(0, {items} - 1)");
        postgres.execute(&format!("INSERT INTO items SELECT {numbers}, {stock}"))?;
        postgres.check_retry()?;
        Ok(postgres)
    }

    /// Books random items among the first ones, and returns the rate. Fails if a transaction booked
    /// nothing.
    pub fn book(&mut self, clients: usize, items: usize, seconds: u32) -> Result<Sample> {
        self.runs += 1;
        let mut command = self.client("pgbench");
        command.args(["--no-vacuum", "--protocol=prepared", "--progress=1", "--file", SCRIPT]);
        command.arg(format!("--client={clients}"));
        // In the first second, each connection compiles the function. pgbench may not report the
        // last second.
        command.arg(format!("--time={}", seconds + 2));
        command.arg("--define=sent=0");
        command.arg(format!("--define=clients={clients}"));
        command.arg(format!("--define=items={items}"));
        command.arg(format!("--define=first_request={}", self.runs * REQUESTS_PER_RUN));

        let before = self.stock()?;
        let output = command.output()?;
        let progress = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "pgbench ended with {}: {progress}", output.status);
        let booked = before - self.stock()?;
        let summary = String::from_utf8(output.stdout)?;
        let is_complete = summary.contains(&format!("actually processed: {booked}\n"));
        ensure!(is_complete, "{booked} items were booked, but pgbench reports: {summary}");

        // The standbys must not use the CPU during the next turn.
        self.await_standbys()?;
        let rates: Vec<_> =
            progress.lines().filter_map(rate).skip(1).take(seconds as usize).collect();
        ensure!(!rates.is_empty(), "pgbench reported no progress: {progress}");
        Ok(Sample::PerSecond(rates.iter().sum::<f64>() / rates.len() as f64))
    }

    fn start_primary(&mut self) -> Result<()> {
        let mut command = self.unprivileged("initdb")?;
        command.args(["--username=postgres", "--auth=trust", "--locale=C"]);
        run(command.arg("--pgdata").arg(self.next_data_directory()))?;
        self.start_server(self.primary)?;
        // The server refuses connections until it is ready.
        try_poll("the primary", || Ok(self.execute("SELECT 1")), Result::is_ok)??;
        Ok(())
    }

    fn start_standby(&mut self) -> Result<()> {
        let mut command = self.client("pg_basebackup");
        command.args(["--write-recovery-conf", "--checkpoint=fast"]);
        run(command.arg("--pgdata").arg(self.next_data_directory()))?;
        self.start_server(free_address())
    }

    fn start_server(&mut self, address: SocketAddr) -> Result<()> {
        let mut command = self.unprivileged("postgres")?;
        command.arg("-D").arg(self.next_data_directory());
        command.args(["-p", &address.port().to_string()]);
        for setting in SETTINGS {
            command.args(["-c", setting]);
        }
        self.servers.push(Process::spawn(&mut command));
        Ok(())
    }

    fn next_data_directory(&self) -> PathBuf {
        self.directory.path().join(self.servers.len().to_string())
    }

    /// Waits until both standbys count for commits, and have replayed all of them.
    fn await_standbys(&self) -> Result<()> {
        let query = "SELECT count(*) FROM pg_stat_replication \
                     WHERE sync_state = 'quorum' AND replay_lsn = pg_current_wal_flush_lsn()";
        let count = || Ok(self.execute(query)?.parse()?);
        try_poll("the standbys", count, |count: &usize| *count == PIDS.len() - 1)?;
        Ok(())
    }

    /// Fails unless the function books only once for a request id, and repeats its response.
    fn check_retry(&self) -> Result<()> {
        let before = self.stock()?;
        let book = || self.execute("SELECT * FROM book(0, 0, 'Ada')");
        ensure!(book()? == book()?, "a retry got another response");
        ensure!(self.stock()? == before - 1, "a request and its retry did not book one item");
        Ok(())
    }

    /// Returns the stock of all items together.
    fn stock(&self) -> Result<u64> {
        Ok(self.execute("SELECT sum(stock) FROM items")?.parse()?)
    }

    /// Runs statements at the primary, and returns their rows as text.
    fn execute(&self, sql: &str) -> Result<String> {
        let mut command = self.client("psql");
        command.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", sql]);
        Ok(run(&mut command)?.trim().to_owned())
    }

    /// Returns a command for a program that connects to the primary.
    fn client(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["--username=postgres", "--host=127.0.0.1"]);
        command.arg(format!("--port={}", self.primary.port()));
        command.env("PGDATABASE", "postgres");
        command
    }

    /// Postgres refuses to run as root. In a user namespace, it is another user, and still owns
    /// root's files.
    fn unprivileged(&self, program: &str) -> Result<Command> {
        let is_root = fs::metadata(&self.directory)?.uid() == 0;
        if !is_root {
            return Ok(Command::new(program));
        }
        let mut command = Command::new("unshare");
        command.args(["--map-user=nobody", program]);
        Ok(command)
    }
}

impl Drop for Postgres {
    /// After `SIGKILL`, a server would leave its shared memory behind.
    fn drop(&mut self) {
        for server in &mut self.servers {
            if server.exit_status().is_none() {
                server.signal(Signal::QUIT);
                server.finish();
            }
        }
    }
}

/// Parses a line such as "progress: 2.0 s, 1234.5 tps, lat 0.810 ms stddev 0.102".
fn rate(line: &str) -> Option<f64> {
    let (_, rest) = line.strip_prefix("progress: ")?.split_once(", ")?;
    rest.split_once(" tps")?.0.parse().ok()
}
