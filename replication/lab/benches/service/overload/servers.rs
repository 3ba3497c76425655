//! Three servers on one machine, with a limit on one resource.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};

use anyhow::Result;
use harness::{Site, configuration, wrap};
use lab::network::{Impairment, Machine};
use lab::process::{run, shell};
use replication_lab::cgroup::{Cgroup, Limit};
use replication_lab::disk::{Disk, durable_directory};
use replication_lab::service::PIDS;
use serde_json::json;
use service_harness::{Cluster, ServiceSite};

use super::rows::{
    Bottleneck, CPU_CORES, DISK_BYTES_PER_SECOND, Kind, LINE_BYTES_PER_SECOND, Workload,
};

/// The fields are dropped in order: each process ends before its disk is removed.
pub struct Servers {
    cluster: Cluster,
    _disks: Vec<Disk>,
    _line: Impairment,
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
        let mut disks = Vec::new();
        if workload.bottleneck == Bottleneck::Disk {
            disks = PIDS.iter().map(|_| Disk::new()).collect::<Result<_>>()?;
        }
        let site = create_site(machine.address, &disks)?;
        let mut options = vec!["--insecure"];
        let mut certificate = None;
        if workload.kind == Kind::Handshake {
            certificate = Some(create_certificate(&site, machine.address)?);
            options.extend(["--tls-cert", "certificate.pem", "--tls-key", "key.pem"]);
        }

        let cgroups = create_cgroups(workload.bottleneck, &disks)?;
        let program = program.canonicalize()?;
        let namespace = machine.namespace.clone();
        // Warnings about the overload and about missing keys would interrupt the table.
        let log = env::var_os("RUST_LOG").unwrap_or("error".into());
        let mut cluster = Cluster::new(site, move |site, pid| {
            let server = namespace.wrap(&site.server_command(&program, pid, &options));
            let mut server = match cgroups.get(pid as usize - 1) {
                Some(cgroup) => cgroup.wrap(&server),
                None => ending_with_this_process(&server),
            };
            server.env("RUST_LOG", &log).stdout(Stdio::null());
            server
        });
        for pid in PIDS {
            cluster.start(pid)?;
        }
        Ok(Self { cluster, _disks: disks, _line: line, certificate })
    }

    /// Returns the certificate of the servers, if they use TLS.
    pub fn certificate(&self) -> Option<&Path> {
        self.certificate.as_deref()
    }

    /// Waits until all servers are ready, and returns the leader's address for clients.
    pub fn await_leader(&mut self) -> Result<SocketAddr> {
        let leader = self.cluster.settle()?;
        Ok(self.cluster.address(leader))
    }
}

/// The peers use loopback, so a limited line carries only the traffic of the clients.
fn create_site(host: Ipv4Addr, disks: &[Disk]) -> Result<Site> {
    let site = Site::from(durable_directory()?);
    site.configure(&configuration(&PIDS.map(|pid| (pid, format!("127.0.0.1:400{pid}")))));
    site.set_info("clients", |pid| json!(format!("{host}:808{pid}")));
    site.set_info("metrics", |pid| json!(format!("{host}:909{pid}")));
    site.set_info("folder", |pid| match disks.get(pid as usize - 1) {
        Some(disk) => json!(disk.root().join("data")),
        None => json!(site.data(pid)),
    });
    Ok(site)
}

fn create_certificate(site: &Site, host: Ipv4Addr) -> Result<PathBuf> {
    let script = format!(
        "openssl req -x509 -newkey rsa:4096 -nodes -keyout key.pem -out certificate.pem -subj /CN=server \
            -addext subjectAltName=IP:{host} -addext basicConstraints=CA:FALSE"
    );
    run(shell(&script).current_dir(site.directory()))?;
    Ok(site.path("certificate.pem"))
}

/// Returns a cgroup for each server, or none if the bottleneck is a line.
fn create_cgroups(bottleneck: Bottleneck, disks: &[Disk]) -> Result<Vec<Cgroup>> {
    let mut cgroups = Vec::new();
    for pid in PIDS {
        let limit = match bottleneck {
            Bottleneck::LineToClients | Bottleneck::LineToServers => break,
            Bottleneck::Cpu => Limit::Cpu { cores: CPU_CORES },
            Bottleneck::Disk => {
                let device = disks[pid as usize - 1].root().metadata()?.dev();
                Limit::Writes { device, bytes_per_second: DISK_BYTES_PER_SECOND }
            }
        };
        cgroups.push(Cgroup::create(&format!("lab-overload-{}-{pid}", process::id()), limit)?);
    }
    Ok(cgroups)
}

fn ending_with_this_process(server: &Command) -> Command {
    let mut setpriv = Command::new("setpriv");
    setpriv.args(["--pdeathsig", "KILL"]);
    wrap(setpriv, server)
}
