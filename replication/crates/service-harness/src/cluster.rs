//! Starts, stops and observes the processes of one service.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use harness::{BOUND, Process, Signal, Site, try_poll};

use crate::http::get;

/// A wait pauses for this long between two requests, so that it leaves the CPU to the servers.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The servers of a program that is built with `raft-service`, each in a process of its own.
///
/// The configuration of the [`Site`] says which servers there are, and where they listen. A closure
/// supplies the command of each server, so a test can put it into a namespace or a cgroup with
/// [`wrap`](harness::wrap), or redirect its output.
///
/// The methods return errors instead of panicking, because soaks and benchmarks use them too.
///
/// ```no_run
/// use harness::{Site, example};
/// use service_harness::{Cluster, ServiceSite};
///
/// let bookings = |site: &Site, pid| site.server_command(example("bookings"), pid, &[]);
/// let mut cluster = Cluster::new(Site::with_clients(3), bookings);
/// cluster.start_all()?;
/// let leader = cluster.settle()?;
/// cluster.kill(leader)?;
/// # anyhow::Ok(())
/// ```
pub struct Cluster {
    running: BTreeMap<u32, Process>,
    command: Box<ServerCommand>,
    scheme: &'static str,
    bound: Duration,
    /// Dropped after the processes.
    site: Site,
}

type ServerCommand = dyn Fn(&Site, u32) -> Command + Send + Sync;

#[expect(clippy::missing_errors_doc, reason = "any error fails the test, and explains itself")]
impl Cluster {
    /// Returns a cluster in which no server runs yet. `command` gets the pid of a server at each of
    /// its starts.
    pub fn new(
        site: Site,
        command: impl Fn(&Site, u32) -> Command + Send + Sync + 'static,
    ) -> Self {
        let command = Box::new(command);
        Self { running: BTreeMap::new(), command, scheme: "http", bound: BOUND, site }
    }

    /// Says that the servers have a certificate. Unless they have an address for `metrics`,
    /// [trust](crate::http::trust) it.
    pub fn with_https(self) -> Self {
        Self { scheme: "https", ..self }
    }

    /// Allows each wait more time than [`BOUND`], for example for the transfer of a large state.
    pub fn with_bound(self, bound: Duration) -> Self {
        Self { bound, ..self }
    }

    /// Returns the files of the cluster.
    pub fn site(&self) -> &Site {
        &self.site
    }

    /// Returns the servers of the configuration, whether they run or not.
    pub fn pids(&self) -> Vec<u32> {
        self.site.config().pids().iter().map(|pid| pid.as_u32()).collect()
    }

    /// Returns the servers that were started, and not stopped since.
    pub fn running(&self) -> Vec<u32> {
        self.running.keys().copied().collect()
    }

    /// Returns the current process of a server.
    pub fn process(&self, pid: u32) -> Result<&Process> {
        self.running.get(&pid).with_context(|| format!("server {pid} is down"))
    }

    /// Returns the address at which a server listens for clients.
    pub fn address(&self, pid: u32) -> SocketAddr {
        let address = self.site.info(pid, "clients").expect("each server has clients");
        address.parse().expect("the address for clients is numeric")
    }

    /// Returns the url at which a server listens for clients.
    pub fn url(&self, pid: u32) -> String {
        format!("{}://{}", self.scheme, self.address(pid))
    }

    /// Returns the urls of all servers, whether they run or not.
    pub fn urls(&self) -> Vec<String> {
        self.pids().into_iter().map(|pid| self.url(pid)).collect()
    }

    /// Returns the data directory of a server.
    pub fn folder(&self, pid: u32) -> PathBuf {
        self.site.path(&self.site.info(pid, "folder").expect("each server has a folder"))
    }

    /// Starts a server that is down, and does not wait for it.
    pub fn start(&mut self, pid: u32) -> Result<()> {
        ensure!(!self.running.contains_key(&pid), "server {pid} runs already");
        let mut command = (self.command)(&self.site, pid);
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        self.running.insert(pid, Process::adopt(child));
        Ok(())
    }

    /// Starts all servers, and waits until they are ready.
    pub fn start_all(&mut self) -> Result<()> {
        for pid in self.pids() {
            self.start(pid)?;
        }
        for pid in self.pids() {
            self.await_ready(pid)?;
        }
        Ok(())
    }

    /// Sends SIGKILL. Fails if the process has already exited, so that a kill cannot hide a crash.
    pub fn kill(&mut self, pid: u32) -> Result<()> {
        let mut process = self.take_process(pid)?;
        let status = process.kill();
        let was_killed = status.signal() == Some(Signal::KILL.as_raw());
        ensure!(was_killed, "server {pid} had ended with {status}: {}", process.finish().text());
        Ok(())
    }

    /// Kills all servers that run.
    pub fn kill_all(&mut self) -> Result<()> {
        for pid in self.running() {
            self.kill(pid)?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits until the server exits successfully.
    pub fn terminate(&mut self, pid: u32) -> Result<()> {
        let mut process = self.take_process(pid)?;
        process.signal(Signal::TERM);
        try_poll("the end of a server", || Ok(process.exit_status()), Option::is_some)?;
        let finished = process.finish();
        ensure!(finished.code == Some(0), "server {pid} has failed to stop: {finished:?}");
        Ok(())
    }

    /// Kills a server, and deletes its data.
    pub fn wipe(&mut self, pid: u32) -> Result<()> {
        self.kill(pid)?;
        Ok(fs::remove_dir_all(self.folder(pid))?)
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, pid: u32, name: &str) -> Result<f64> {
        let metrics = self.fetch(pid, "/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("server {pid} has no metric {name}"))?.parse()?)
    }

    /// Repeats an attempt until it succeeds. Fails at once if a server exits meanwhile.
    pub fn retry<T>(&mut self, mut attempt: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            match attempt(self) {
                Ok(value) => return Ok(value),
                Err(error) if started.elapsed() > self.bound => {
                    return Err(error.context(format!("gave up after {:?}", self.bound)));
                }
                Err(_) => self.ensure_none_has_exited()?,
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Waits until a server answers `/ready` with 200.
    pub fn await_ready(&mut self, pid: u32) -> Result<()> {
        self.retry(|cluster| cluster.fetch(pid, "/ready").map(drop))
    }

    /// Waits until all servers are ready voters, and follow one leader. Returns that leader.
    pub fn settle(&mut self) -> Result<u32> {
        let pids = self.pids();
        let full_tolerance = ((pids.len() - 1) / 2) as f64;
        self.retry(|cluster| {
            let leader = cluster.metric(pids[0], "raft_replica_leader")? as u32;
            ensure!(pids.contains(&leader), "there is no leader");
            for &pid in &pids {
                cluster.fetch(pid, "/ready")?;
                let tolerance = cluster.metric(pid, "raft_replica_failure_tolerance")?;
                ensure!(tolerance == full_tolerance, "server {pid} sees too few voters");
                let its_leader = cluster.metric(pid, "raft_replica_leader")? as u32;
                ensure!(its_leader == leader, "server {pid} follows another leader");
            }
            Ok(leader)
        })
    }

    /// Returns the body of a successful response. This prefers the address for metrics, which needs
    /// neither TLS nor a token.
    fn fetch(&self, pid: u32, path: &str) -> Result<String> {
        let url = match self.site.info(pid, "metrics") {
            Some(address) => format!("http://{address}"),
            None => self.url(pid),
        };
        let response = get(path).try_send(&url).with_context(|| format!("GET {url}{path}"))?;
        ensure!(response.status == 200, "server {pid} answers {path} with {response:?}");
        Ok(String::from_utf8(response.body)?)
    }

    fn take_process(&mut self, pid: u32) -> Result<Process> {
        self.running.remove(&pid).with_context(|| format!("server {pid} is down"))
    }

    fn ensure_none_has_exited(&mut self) -> Result<()> {
        for (pid, process) in &mut self.running {
            if let Some(status) = process.exit_status() {
                bail!("server {pid} has ended with {status}: {}", process.finish().text());
            }
        }
        Ok(())
    }
}
