//! The faults of the workload.

use anyhow::Result;
use clap::ValueEnum;
use fastrand::Rng;
use harness::try_poll;
use lab::network::Impairment;
use nix::sys::signal::Signal;

use super::cluster::Cluster;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Fault {
    /// Nothing happens, for comparison
    None,
    /// Kill the process, and start it again
    Kill,
    /// Suspend the process
    Suspend,
    /// Cut the server off from all others
    Isolate,
    /// Drop the packets from one server to another, and half of the time also those back
    BreakLink,
    /// Reset all connections
    Reset,
    /// Fill the disk, and free it again
    FillDisk,
    /// Let all writes to the disk hang
    HangDisk,
    /// Let all writes to the disk fail, and replace the server
    FailDisk,
    /// Kill the process, empty the disk, and replace the server
    LoseDisk,
    /// Kill the process, delete its data directory, and let it rejoin with the same pid
    Wipe,
    /// Remove the server from the cluster, and replace it
    Remove,
    /// Kill all servers, and start them again
    KillAll,
}

impl Fault {
    /// Returns whether another server may suffer a fault at the same time.
    pub fn can_overlap(self) -> bool {
        !matches!(self, Self::None | Self::KillAll)
    }

    /// Starts the fault. The caller heals the network, and calls [`repair`](Self::repair).
    pub fn inject(self, cluster: &mut Cluster, at: usize, random: &mut Rng) -> Result<Impairment> {
        if !matches!(self, Self::None | Self::BreakLink | Self::Reset) {
            cluster.faulty.insert(at);
        }
        let machine = cluster.machine(at);
        match self {
            Self::None => {}
            Self::Kill | Self::LoseDisk | Self::Wipe => cluster.kill(at)?,
            Self::Suspend => cluster.worker(at)?.signal(Signal::SIGSTOP)?,
            Self::Isolate => return machine.isolate(),
            Self::BreakLink => {
                let other = cluster.machine((at + 1) % cluster.all().len());
                let links = &[(machine, other), (other, machine)][..random.usize(1..=2)];
                return links.iter().map(|(from, to)| to.drop_packets_from(from)).collect();
            }
            Self::Reset => {
                for other in cluster.all() {
                    machine.reset_connections(cluster.machine(other))?;
                }
            }
            Self::FillDisk => fill_disk(cluster, at)?,
            Self::HangDisk => cluster.disk(at).freeze()?,
            Self::FailDisk => {
                cluster.disk(at).fail()?;
                await_problem(cluster, at, "the log cannot be written")?;
            }
            Self::Remove => {
                cluster.remove(at)?;
                await_problem(cluster, at, "the server was removed")?;
            }
            Self::KillAll => {
                cluster.faulty.extend(cluster.all());
                cluster.all().try_for_each(|at| cluster.kill(at))?;
            }
        }
        Ok(Impairment::default())
    }

    pub fn repair(self, cluster: &mut Cluster, at: usize) -> Result<()> {
        match self {
            Self::None | Self::Reset | Self::Isolate | Self::BreakLink => {}
            Self::Kill => cluster.start_server(at)?,
            Self::Wipe => cluster.start_wiped(at)?,
            Self::Suspend => cluster.worker(at)?.signal(Signal::SIGCONT)?,
            Self::FillDisk => cluster.disk(at).free()?,
            Self::HangDisk => cluster.disk(at).thaw()?,
            Self::FailDisk | Self::LoseDisk | Self::Remove => cluster.replace(at)?,
            Self::KillAll => {
                cluster.faulty.clear();
                cluster.all().try_for_each(|at| cluster.start_server(at))?;
            }
        }
        cluster.faulty.remove(&at);
        Ok(())
    }
}

/// Fills a disk until a write of its server fails. Once may not be enough, since the server deletes
/// old entries to free space.
fn fill_disk(cluster: &mut Cluster, at: usize) -> Result<()> {
    let before = cluster.report(at)?.full_disks;
    let fill = || {
        cluster.disk(at).fill()?;
        cluster.report(at)
    };
    try_poll("a full disk", fill, |report| report.full_disks > before)?;
    Ok(())
}

fn await_problem(cluster: &mut Cluster, at: usize, text: &str) -> Result<()> {
    cluster.await_report(at, text, |report| report.problem.iter().any(|it| it.contains(text)))
}
