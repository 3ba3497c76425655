//! The workload of `raft-service` and `raft-service-client`: clients write, read and watch while
//! servers fail.
//!
//! Half of the clients go through proxies that drop responses. The history must be linearizable.

mod clients;
mod faults;
mod proxy;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use lab::console::log;
use lab::network::{self, Machine};
use replication_lab::service::{self, PIDS};
use service_harness::Cluster;

use crate::history::History;
use crate::role::Role;
use clients::Clients;
use faults::Fault;
use proxy::{Ids, Proxies};

/// The control ends after the first fault that ends later than this.
const CONTROL_TIME: Duration = Duration::from_secs(5);

pub fn soak(end: Instant, random: &mut Rng) -> Result<()> {
    let history = record_history(Ids::Keep, end, random)?;
    log(&format!("linearizable: {}", history.check()?));
    Ok(())
}

/// Shows that the soak can fail: the same run, with proxies that remove the request ids.
pub fn control(random: &mut Rng) -> Result<()> {
    let end = Instant::now() + CONTROL_TIME;
    let history = record_history(Ids::Remove, end, random)?;
    match history.check() {
        Ok(summary) => bail!("the control has no ids, but it is linearizable: {summary}"),
        Err(violation) => log(&format!("without ids, the check fails as it must. {violation}")),
    }
    Ok(())
}

fn record_history(ids: Ids, end: Instant, random: &mut Rng) -> Result<History> {
    let machines = network::machines(PIDS.len() + 1)?;
    let (client_machine, machines) = machines.split_last().context("there is no machine")?;
    let machines = machines.try_into()?;
    client_machine.namespace.enter(|| {
        let mut cluster = service::on_machines(&Role::Service, machines)?;
        cluster.settle()?;
        let proxies = Proxies::start(PIDS.into_iter().map(|pid| cluster.address(pid)), ids)?;
        let clients = Clients::start(&cluster.urls(), proxies.urls())?;

        while Instant::now() < end && clients.are_running() {
            run_round(&mut cluster, machines, random)?;
        }

        let leader = cluster.settle()?;
        let snapshot = cluster.metric(leader, "raft_replica_snapshot_index")?;
        log(&format!("the leader's snapshot has the entries up to {snapshot}"));
        let history = clients.finish(&cluster.urls())?;
        let dropped = proxies.dropped_responses();
        log(&format!("the proxies have dropped {dropped} responses"));
        ensure!(dropped > 0, "the run is too short to show anything");
        Ok(history)
    })
}

/// Injects and repairs one fault. The leader fails more often than all others together.
fn run_round(cluster: &mut Cluster, machines: &[Machine], random: &mut Rng) -> Result<()> {
    let leader = cluster.settle()?;
    let pid = if random.bool() { leader } else { PIDS[random.usize(..PIDS.len())] };
    let fault = Fault::ALL[random.usize(..Fault::ALL.len())];
    thread::sleep(Duration::from_millis(random.u64(..1_000)));

    let role = if pid == leader { "the leader" } else { "a follower" };
    log(&format!("{fault:?} at server {pid}, {role}"));
    let impairment = fault.inject(cluster, machines, pid)?;
    thread::sleep(Duration::from_millis(random.u64(500..4_000)));
    impairment.heal()?;
    fault.repair(cluster, pid)
}
