//! Clusters of three servers, whose processes are [workers](lab::worker) with a role that calls
//! `raft_service::run`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use harness::{Site, configuration, free_address};
use lab::network::Machine;
use lab::worker;
use serde::Serialize;
use serde_json::json;
use service_harness::{Cluster, ServiceSite};

use crate::disk::durable_directory;

pub const PIDS: [u32; 3] = [1, 2, 3];

const OPTIONS: &[&str] = &["--drain", "1", "--insecure", "--insecure-peers"];

const REQUEST_LOG: &str = "info,raft_service::requests=debug";

/// Starts the servers on loopback, and waits until they are ready.
pub fn on_loopback(role: &impl Serialize) -> Result<Cluster> {
    start(site_on_loopback()?, role, |_, _, server| server)
}

/// Starts servers on loopback that log each request to [a file](log_file), as `text` or `json`.
pub fn with_request_log(role: &impl Serialize, format: &'static str) -> Result<Cluster> {
    start(site_on_loopback()?, role, move |site, pid, mut server| {
        let log = File::create(log_file(site, pid)).expect("the site is writable");
        server.args(["--log", format]).env("RUST_LOG", REQUEST_LOG).stdout(log);
        server
    })
}

/// Starts the servers on these machines. Call this, and use the cluster, in a namespace that
/// reaches them.
pub fn on_machines(role: &impl Serialize, machines: &[Machine; 3]) -> Result<Cluster> {
    let peers = machines.each_ref().map(Machine::url);
    let clients = machines.each_ref().map(|machine| SocketAddr::from((machine.address, 8080)));
    let namespaces = machines.each_ref().map(|machine| machine.namespace.clone());
    start(site(&peers, clients)?, role, move |_, pid, server| {
        let mut server = namespaces[pid as usize - 1].wrap(&server);
        server.stdout(Stdio::null()).stderr(Stdio::inherit());
        server
    })
}

pub fn log_file(site: &Site, pid: u32) -> PathBuf {
    site.path(&format!("{pid}.out"))
}

/// `adapt` gets the command of a server, and returns the command to run.
fn start(
    site: Site,
    role: &impl Serialize,
    adapt: impl Fn(&Site, u32, Command) -> Command + Send + Sync + 'static,
) -> Result<Cluster> {
    let role = serde_json::to_string(role)?;
    let mut cluster = Cluster::new(site, move |site, pid| {
        let mut server = site.server_command(worker::program(), pid, OPTIONS);
        server.env(worker::ROLE, &role).stdout(Stdio::null()).stderr(Stdio::inherit());
        adapt(site, pid, server)
    });
    cluster.start_all()?;
    Ok(cluster)
}

fn site_on_loopback() -> Result<Site> {
    site(&PIDS.map(|_| free_address().to_string()), PIDS.map(|_| free_address()))
}

fn site(peers: &[String; 3], clients: [SocketAddr; 3]) -> Result<Site> {
    let site = Site::from(durable_directory()?);
    site.configure(&configuration(&PIDS.map(|pid| (pid, peers[pid as usize - 1].clone()))));
    let address = |pid| clients[pid as usize - 1];
    site.set_info("clients", |pid| json!(address(pid)));
    site.set_info("public_url", |pid| json!(format!("http://{}", address(pid))));
    site.set_info("folder", |pid| json!(site.data(pid)));
    Ok(site)
}
