//! Three servers on one machine, with a limit on one resource.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};

use anyhow::{Context, Result};
use harness::{Process, Site, configuration, try_poll};
use lab::cgroup::{Cgroup, Limit};
use lab::disk::{Disk, durable_directory};
use lab::http;
use lab::network::{Impairment, Machine};
use lab::process::{run, shell};
use serde_json::json;

use super::rows::{
    Bottleneck, CPU_CORES, DISK_BYTES_PER_SECOND, Kind, LINE_BYTES_PER_SECOND, Workload,
};

const PIDS: [u32; 3] = [1, 2, 3];

/// The fields are dropped in order: each process ends before its cgroup and its disk are removed.
pub struct Servers {
    processes: Vec<Process>,
    cgroups: Vec<Cgroup>,
    disks: Vec<Disk>,
    _line: Impairment,
    site: Site,
    host: Ipv4Addr,
    certificate: Option<PathBuf>,
}

impl Servers {
    pub fn start(
        program: &Path,
        workload: &Workload,
        machine: &Machine,
        client_machine: &Machine,
    ) -> Result<Self> {
        let line = match workload.bottleneck {
            Bottleneck::LineToClients => machine.limit(8 * LINE_BYTES_PER_SECOND)?,
            Bottleneck::LineToServers => client_machine.limit(8 * LINE_BYTES_PER_SECOND)?,
            Bottleneck::Disk | Bottleneck::Cpu => Impairment::default(),
        };
        let mut servers = Self {
            processes: Vec::new(),
            cgroups: Vec::new(),
            disks: Vec::new(),
            _line: line,
            site: Site::from(durable_directory()?),
            host: machine.address,
            certificate: None,
        };
        if workload.bottleneck == Bottleneck::Disk {
            servers.disks = PIDS.iter().map(|_| Disk::new()).collect::<Result<_>>()?;
        }
        if workload.kind == Kind::Handshake {
            servers.certificate = Some(servers.create_certificate()?);
        }
        servers.configure();
        for pid in PIDS {
            machine.namespace.enter(|| servers.spawn(program, pid, workload.bottleneck))?;
        }
        Ok(servers)
    }

    /// Returns the certificate of the servers, if they use TLS.
    pub fn certificate(&self) -> Option<&Path> {
        self.certificate.as_deref()
    }

    /// Waits until all servers are ready, and returns the leader's address for clients.
    pub fn await_leader(&self) -> Result<SocketAddr> {
        let pid = try_poll("a leader", || Ok(self.leader()), Result::is_ok)??;
        Ok(self.client_address(pid))
    }

    fn leader(&self) -> Result<u32> {
        let agent = http::agent();
        for pid in PIDS {
            agent.get(format!("http://{}/ready", self.metrics_address(pid))).call()?;
        }
        let url = format!("http://{}/metrics", self.metrics_address(PIDS[0]));
        let metrics = agent.get(url).call()?.body_mut().read_to_string()?;
        let leader = metrics.lines().find_map(|line| line.strip_prefix("raft_replica_leader "));
        let leader: f64 = leader.context("the metrics name no leader")?.parse()?;
        PIDS.into_iter().find(|pid| f64::from(*pid) == leader).context("there is no leader")
    }

    fn create_certificate(&self) -> Result<PathBuf> {
        let script = format!(
            "openssl req -x509 -newkey rsa:4096 -nodes -keyout key.pem -out certificate.pem -subj /CN=server \
                -addext subjectAltName=IP:{} -addext basicConstraints=CA:FALSE",
            self.host
        );
        run(shell(&script).current_dir(self.site.directory()))?;
        Ok(self.site.path("certificate.pem"))
    }

    /// The peers use loopback, so a limited line carries only the traffic of the clients.
    fn configure(&self) {
        let urls = PIDS.map(|pid| (pid, format!("127.0.0.1:400{pid}")));
        self.site.configure(&configuration(&urls));
        self.site.set_info("clients", |pid| json!(self.client_address(pid)));
        self.site.set_info("metrics", |pid| json!(self.metrics_address(pid)));
        self.site.set_info("folder", |pid| match self.disk(pid) {
            Some(disk) => json!(disk.root().join("data")),
            None => json!(self.site.data(pid)),
        });
    }

    fn spawn(&mut self, program: &Path, pid: u32, bottleneck: Bottleneck) -> Result<()> {
        let mut command = match self.limit(pid, bottleneck)? {
            Some(limit) => {
                let name = format!("lab-overload-{}-{pid}", process::id());
                let cgroup = Cgroup::create(&name, limit)?;
                let command = cgroup.command(program);
                self.cgroups.push(cgroup);
                command
            }
            None => {
                let mut command = Command::new("setpriv");
                command.args(["--pdeathsig", "KILL"]).arg(program);
                command
            }
        };
        command.args(["--insecure", "--pid", &pid.to_string()]);
        command.arg("--config").arg(self.site.config_file());
        if let Some(certificate) = &self.certificate {
            command.arg("--tls-cert").arg(certificate);
            command.arg("--tls-key").arg(self.site.path("key.pem"));
        }
        if env::var_os("RUST_LOG").is_none() {
            // Warnings about the overload and about missing keys would interrupt the table.
            command.env("RUST_LOG", "error");
        }
        self.processes.push(Process::spawn(command.stdout(Stdio::null())));
        Ok(())
    }

    fn limit(&self, pid: u32, bottleneck: Bottleneck) -> Result<Option<Limit>> {
        if let Some(disk) = self.disk(pid) {
            let device = disk.root().metadata()?.dev();
            return Ok(Some(Limit::Writes { device, bytes_per_second: DISK_BYTES_PER_SECOND }));
        }
        Ok((bottleneck == Bottleneck::Cpu).then_some(Limit::Cpu { cores: CPU_CORES }))
    }

    fn disk(&self, pid: u32) -> Option<&Disk> {
        self.disks.get(pid as usize - 1)
    }

    fn client_address(&self, pid: u32) -> SocketAddr {
        SocketAddr::from((self.host, 8080 + pid as u16))
    }

    fn metrics_address(&self, pid: u32) -> SocketAddr {
        SocketAddr::from((self.host, 9090 + pid as u16))
    }
}
