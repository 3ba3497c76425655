//! What can happen to a server.

use std::fmt;

use clap::ValueEnum;
use lab::Result;
use nix::sys::signal::Signal;

use crate::cluster::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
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

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Fault {
    /// Returns whether another server may have a fault at the same time.
    pub fn can_be_one_of_two(self) -> bool {
        !matches!(self, Self::None | Self::KillAll)
    }

    /// Returns whether the server cannot be expected to respond.
    fn stops_server(self) -> bool {
        !matches!(self, Self::None | Self::BreakLink | Self::Reset)
    }

    pub fn begin(self, cluster: &mut Cluster, at: usize, random: &mut fastrand::Rng) -> Result<()> {
        if self.stops_server() {
            cluster.troubled.insert(at);
        }
        match self {
            Self::None => {}
            Self::Kill | Self::LoseDisk | Self::Wipe => cluster.kill(at),
            Self::Suspend => cluster.signal(at, Signal::SIGSTOP)?,
            Self::Isolate => {
                for other in cluster.all().filter(|other| *other != at) {
                    cluster.network.cut(at, other)?;
                    cluster.network.cut(other, at)?;
                }
            }
            Self::BreakLink => {
                let other = (at + 1) % cluster.all().len();
                cluster.network.cut(at, other)?;
                if random.bool() {
                    cluster.network.cut(other, at)?;
                }
            }
            Self::Reset => cluster.network.reset(at)?,
            Self::FillDisk => {
                let before = cluster.report(at)?.full_disks;
                cluster.disks[at].fill()?;
                cluster.await_report(at, |report| report.full_disks > before)?;
            }
            Self::HangDisk => cluster.disks[at].freeze()?,
            Self::FailDisk => {
                cluster.disks[at].fail()?;
                await_problem(cluster, at, "the log cannot be written")?;
            }
            Self::Remove => {
                cluster.remove(at)?;
                await_problem(cluster, at, "the server was removed")?;
            }
            Self::KillAll => {
                cluster.troubled.extend(cluster.all());
                cluster.all().for_each(|at| cluster.kill(at));
            }
        }
        Ok(())
    }

    pub fn end(self, cluster: &mut Cluster, at: usize) -> Result<()> {
        match self {
            Self::None | Self::Reset => {}
            Self::Kill => cluster.start_server(at)?,
            Self::Wipe => cluster.start_wiped(at)?,
            Self::Suspend => cluster.signal(at, Signal::SIGCONT)?,
            Self::Isolate | Self::BreakLink => {
                for other in cluster.all().filter(|other| *other != at) {
                    cluster.network.join(at, other)?;
                    cluster.network.join(other, at)?;
                }
            }
            Self::FillDisk => cluster.disks[at].free()?,
            Self::HangDisk => cluster.disks[at].thaw()?,
            Self::FailDisk | Self::LoseDisk | Self::Remove => cluster.replace(at)?,
            Self::KillAll => {
                cluster.troubled.clear();
                cluster.all().try_for_each(|at| cluster.start_server(at))?;
            }
        }
        cluster.troubled.remove(&at);
        Ok(())
    }
}

fn await_problem(cluster: &mut Cluster, at: usize, wanted: &str) -> Result<()> {
    let has_problem = |problem: &String| problem.contains(wanted);
    cluster.await_report(at, |report| report.problem.as_ref().is_some_and(has_problem))
}
