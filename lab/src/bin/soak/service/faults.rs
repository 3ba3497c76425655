//! The faults of the workload.

use anyhow::Result;
use lab::network::{Impairment, Machine};
use lab::service::{Cluster, SERVERS};
use nix::sys::signal::Signal;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Kill,
    Terminate,
    /// Suspends the process. Afterwards it proposes commands that their clients retried elsewhere long ago.
    Suspend,
    /// Cuts the server off from the other servers, but not from the clients.
    Partition,
    /// Cuts the server off from the other servers and from the clients.
    Isolate,
    /// Kills the process, and deletes its data. It then gets the request ids from the other servers.
    Wipe,
    KillAll,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::Kill,
        Self::Terminate,
        Self::Suspend,
        Self::Partition,
        Self::Isolate,
        Self::Wipe,
        Self::KillAll,
    ];

    /// Starts the fault. The caller heals the network, and calls [`repair`](Self::repair).
    pub fn inject(
        self,
        cluster: &mut Cluster,
        machines: &[Machine],
        at: usize,
    ) -> Result<Impairment> {
        match self {
            Self::Kill => cluster.kill(at)?,
            Self::Terminate => cluster.terminate(at)?,
            Self::Suspend => cluster.worker(at)?.signal(Signal::SIGSTOP)?,
            Self::Partition => return partition(machines, at),
            Self::Isolate => return machines[at].isolate(),
            Self::Wipe => {
                cluster.kill(at)?;
                cluster.wipe(at)?;
            }
            Self::KillAll => (0..SERVERS).try_for_each(|at| cluster.kill(at))?,
        }
        Ok(Impairment::default())
    }

    pub fn repair(self, cluster: &mut Cluster, at: usize) -> Result<()> {
        match self {
            Self::Kill | Self::Terminate | Self::Wipe => cluster.start_server(at),
            Self::Suspend => cluster.worker(at)?.signal(Signal::SIGCONT),
            Self::Partition | Self::Isolate => Ok(()),
            Self::KillAll => (0..SERVERS).try_for_each(|at| cluster.start_server(at)),
        }
    }
}

fn partition(machines: &[Machine], at: usize) -> Result<Impairment> {
    let mut rules = Vec::new();
    for other in (0..SERVERS).filter(|other| *other != at) {
        rules.push(machines[at].drop_packets_from(&machines[other])?);
        rules.push(machines[other].drop_packets_from(&machines[at])?);
    }
    Ok(rules.into_iter().collect())
}
