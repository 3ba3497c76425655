//! Machines on a switch, and the faults of their network.
//!
//! Each machine is a network namespace without a name, so it vanishes with its last user.

mod delay;

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::{self, Command};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns, unshare};

use crate::process::{run, shell};

const CURRENT_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// Creates machines with the addresses 10.0.0.1, 10.0.0.2 and so on, at their interface `eth0`.
pub fn machines(count: usize) -> Result<Vec<Machine>> {
    let switch = Namespace::new()?;
    switch.run("ip link add switch up type bridge")?;
    (1..=count.try_into()?).map(|number| Machine::new(&switch, number)).collect()
}

/// A network namespace with a loopback interface.
#[derive(Clone)]
pub struct Namespace(Arc<File>);

impl Namespace {
    pub fn new() -> Result<Self> {
        let outside = File::open(CURRENT_NAMESPACE)?;
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create a namespace; run as root")?;
        let namespace = Self(File::open(CURRENT_NAMESPACE)?.into());
        setns(outside, CloneFlags::CLONE_NEWNET)?;
        namespace.run("ip link set lo up")?;
        Ok(namespace)
    }

    /// Runs an action in the namespace. Its sockets, threads and processes stay there.
    pub fn enter<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let outside = File::open(CURRENT_NAMESPACE)?;
        setns(&self.0, CloneFlags::CLONE_NEWNET)?;
        let result = action();
        setns(outside, CloneFlags::CLONE_NEWNET)?;
        result
    }

    /// Returns a command that runs another one in the namespace.
    pub fn wrap(&self, command: &Command) -> Command {
        let mut nsenter = harness::command("nsenter");
        nsenter.arg(format!("--net={}", self.path()));
        harness::wrap(nsenter, command)
    }

    /// Returns a path by which other processes can name the namespace.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.0.as_raw_fd())
    }

    /// Runs a shell script in the namespace, and returns its output.
    pub fn run(&self, script: &str) -> Result<String> {
        self.enter(|| run(&mut shell(script)))
    }

    /// Runs a script that starts a fault. `undo` is the script that ends it.
    fn impair(&self, script: &str, undo: String) -> Result<Impairment> {
        self.run(script)?;
        Ok(Impairment(vec![(self.clone(), undo)]))
    }
}

pub struct Machine {
    pub namespace: Namespace,
    pub address: Ipv4Addr,
    port: String,
    switch: Namespace,
}

impl Machine {
    fn new(switch: &Namespace, number: u8) -> Result<Self> {
        let namespace = Namespace::new()?;
        let address = Ipv4Addr::new(10, 0, 0, number);
        let port = format!("port{number}");
        let path = namespace.path();
        switch.run(&format!(
            "ip link add {port} up master switch type veth peer eth0 netns {path}"
        ))?;
        namespace.run(&format!("ip address add {address}/24 dev eth0; ip link set eth0 up"))?;
        Ok(Self { namespace, address, port, switch: switch.clone() })
    }

    /// Returns the url of a server on this machine.
    pub fn url(&self) -> String {
        format!("{}:4000", self.address)
    }

    /// Applies a rule of `iptables` to incoming packets.
    pub fn filter(&self, rule: &str) -> Result<Impairment> {
        let add = format!("iptables -w -A INPUT {rule}");
        let delete = format!("iptables -w -D INPUT {rule}");
        self.namespace.impair(&add, delete)
    }

    pub fn drop_packets_from(&self, sender: &Self) -> Result<Impairment> {
        self.filter(&format!("-s {} -j DROP", sender.address))
    }

    /// Drops this share of the incoming packets.
    pub fn lose_packets(&self, share: f64) -> Result<Impairment> {
        self.filter(&format!("-m statistic --mode random --probability {share} -j DROP"))
    }

    /// Drops all packets from and to this machine at the switch.
    pub fn isolate(&self) -> Result<Impairment> {
        let port = format!("ip link set {}", self.port);
        self.switch.impair(&format!("{port} nomaster"), format!("{port} master switch"))
    }

    /// Lets queries to the DNS server of [`Hosts`](crate::hosts::Hosts) time out.
    pub fn silence_dns(&self) -> Result<Impairment> {
        self.filter("-p udp --dport 53 -j DROP")
    }

    /// Limits the outgoing bandwidth. Excess packets wait in a queue, or are dropped if it is full.
    pub fn limit(&self, bits_per_second: u64) -> Result<Impairment> {
        let queue = format!("tbf rate {bits_per_second}bit burst 32kb latency 400ms");
        let undo = "tc qdisc delete dev eth0 root".to_owned();
        self.namespace.impair(&format!("tc qdisc add dev eth0 root {queue}"), undo)
    }

    /// Delays the packets between two machines by this time in each direction.
    pub fn delay(&self, peer: &Self, time: Duration) -> Result<Impairment> {
        let open = |machine: &Self| machine.namespace.enter(delay::open);
        let devices = [open(self)?, open(peer)?];
        let route = |machine: &Self, to: Ipv4Addr, device: &str| {
            // Jumbo frames leave the CPU to the servers.
            let script = format!(
                "ip link set {device} up mtu 9000 txqueuelen 10000
                ip address add {} peer {to} dev {device}",
                machine.address
            );
            machine.namespace.impair(&script, format!("ip link delete {device}"))
        };
        let forth = route(self, peer.address, devices[0].name())?;
        let back = route(peer, self.address, devices[1].name())?;
        delay::connect(devices, time);
        Ok([forth, back].into_iter().collect())
    }

    /// Drops the packets of the current connections with a peer, as a restarted firewall does.
    pub fn forget_connections(&self, peer: &Self) -> Result<Impairment> {
        let list = format!("ss -tnH state established dst {}", peer.address);
        let mut rules = Vec::new();
        for connection in self.namespace.run(&list)?.lines() {
            let mut ends = connection.split(' ').filter_map(|word| word.rsplit_once(':'));
            let ((_, local), (_, remote)) = ends.next().zip(ends.next()).context("no ports")?;
            rules.push(self.filter(&format!("-p tcp --sport {remote} --dport {local} -j DROP"))?);
            rules.push(peer.filter(&format!("-p tcp --sport {local} --dport {remote} -j DROP"))?);
        }
        Ok(rules.into_iter().collect())
    }

    /// Resets the connections with a peer, and returns their number.
    pub fn reset_connections(&self, peer: &Self) -> Result<usize> {
        let script = format!("ss --kill -tnH state established dst {}", peer.address);
        Ok(self.namespace.run(&script)?.lines().count())
    }
}

/// A fault of the network. It lasts until it is healed.
#[derive(Default)]
pub struct Impairment(Vec<(Namespace, String)>);

impl Impairment {
    pub fn heal(self) -> Result<()> {
        for (namespace, undo) in &self.0 {
            namespace.run(undo)?;
        }
        Ok(())
    }
}

impl FromIterator<Self> for Impairment {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        Self(parts.into_iter().flat_map(|part| part.0).collect())
    }
}
