//! The faults of the workload.

use anyhow::Result;
use harness::Signal;
use lab::network::{Impairment, Machine};
use replication_lab::service::PIDS;
use service_harness::Cluster;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Kill,
    Terminate,
    /// Suspends the process. Afterwards it proposes commands that their clients retried elsewhere
    /// long ago.
    Suspend,
    /// Cuts the server off from the other servers, but not from the clients.
    Partition,
    /// Cuts the server off from the other servers and from the clients.
    Isolate,
    /// Kills the process, and deletes its data. It then gets the request ids from the other
    /// servers.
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
        pid: u32,
    ) -> Result<Impairment> {
        let at = pid as usize - 1;
        match self {
            Self::Kill => cluster.kill(pid)?,
            Self::Terminate => cluster.terminate(pid)?,
            Self::Suspend => cluster.process(pid)?.signal(Signal::STOP),
            Self::Partition => return partition(machines, at),
            Self::Isolate => return machines[at].isolate(),
            Self::Wipe => cluster.wipe(pid)?,
            Self::KillAll => cluster.kill_all()?,
        }
        Ok(Impairment::default())
    }

    pub fn repair(self, cluster: &mut Cluster, pid: u32) -> Result<()> {
        match self {
            Self::Kill | Self::Terminate | Self::Wipe => cluster.start(pid)?,
            Self::Suspend => cluster.process(pid)?.signal(Signal::CONT),
            Self::Partition | Self::Isolate => {}
            Self::KillAll => cluster.start_all()?,
        }
        Ok(())
    }
}

fn partition(machines: &[Machine], at: usize) -> Result<Impairment> {
    let mut rules = Vec::new();
    for other in (0..PIDS.len()).filter(|other| *other != at) {
        rules.push(machines[at].drop_packets_from(&machines[other])?);
        rules.push(machines[other].drop_packets_from(&machines[at])?);
    }
    Ok(rules.into_iter().collect())
}
