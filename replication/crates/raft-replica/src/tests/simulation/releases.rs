//! Upgrades and rolls back servers at any time, also too late, while clients try a new command.

use super::*;
use crate::id::Index;
use crate::testing::process::Program;
use crate::tests::journal::Command;

pub(super) struct Releases {
    random: Rng,
    is_active: bool,
}

impl Releases {
    /// Lets a quarter of the clusters begin with old servers.
    pub(super) fn new(site: &mut Site, mut random: Rng) -> Self {
        let Site { cluster, record, .. } = site;
        let is_active = random.u8(..4) == 0;
        for pid in cluster.pids().into_iter().filter(|_| is_active && random.u8(..4) != 0) {
            cluster.kill(pid);
            cluster.server(pid).program = Some(Journal::<0>::program(record));
            cluster.start(pid);
        }
        Self { random, is_active }
    }

    pub(super) fn step(&mut self, site: &mut Site) {
        let cluster = &mut site.cluster;
        let Some(pid) = self.random.choice(cluster.pids()).filter(|_| self.is_active) else {
            return;
        };
        let old_program = Journal::<0>::program(&site.record);
        // A machine that the operator just set up may get an outdated program.
        if cluster.raft(pid).is_some_and(|raft| raft.durable() == Index(0))
            && self.random.u8(..4) == 0
        {
            return restart(cluster, pid, Some(old_program));
        }
        let is_old = cluster.server(pid).program.is_some();
        match self.random.u8(..24) {
            0..8 if is_old => restart(cluster, pid, None),
            0..8 if cluster.process(pid).is_some() => {
                site.submit(pid, Command::RaiseVersion);
            }
            8 => restart(cluster, pid, Some(old_program)),
            _ => {}
        }
    }

    /// Completes the upgrade.
    pub(super) fn end(self, cluster: &mut Journals) {
        for pid in cluster.pids() {
            if cluster.server(pid).program.is_some() {
                restart(cluster, pid, None);
            }
        }
    }
}

/// Restarts a server with the old program, or else with the new one.
fn restart(cluster: &mut Journals, pid: Pid, old: Option<Program>) {
    trace(cluster, format_args!("operator: deploys version {} on {pid}", u8::from(old.is_none())));
    cluster.kill(pid);
    cluster.server(pid).program = old;
    cluster.supervise(pid);
}
