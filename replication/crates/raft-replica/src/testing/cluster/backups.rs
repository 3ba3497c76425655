//! Backs up and restores simulated servers.

use std::time::Duration;

use raft_cluster::Pid;

use super::Cluster;
use crate::backup::{
    BackupError, BackupInfo, NewCluster, Prepared, Reader, RestoreOptions, RestoreTime, Source,
};
use crate::engine::Call;
use crate::engine::output::{JobResult, SnapshotReport};
use crate::id::{ClusterId, MemberId};
use crate::machine::StateMachine;
use crate::membership::Servers;
use crate::secret::Secret;
use crate::storage::{Owner, SimulatedFiles};

impl<M: StateMachine> Cluster<M> {
    /// Returns a backup of a server. If the server is not running, the backup is made from its data
    /// directory.
    pub(crate) fn backup(&mut self, pid: Pid) -> Result<Vec<u8>, BackupError> {
        let source = match self.process(pid) {
            Some(_) => self.running_source(pid),
            None => Source::stopped(self.disk(pid).start_process())?.require_data(),
        };
        let mut backup = Vec::new();
        let result = source.and_then(|source| source.write(&mut backup));
        if result.as_ref().is_err_and(BackupError::suggests_corruption)
            && let Some(process) = &mut self.server(pid).process
        {
            process.parts.engine.handle_report(JobResult::Snapshot(SnapshotReport::Unreadable));
        }
        result.map(|_| backup)
    }

    /// Like [`backup`](Self::backup), but continues an earlier backup.
    pub(crate) fn backup_with_base(
        &mut self,
        pid: Pid,
        base: &[u8],
    ) -> Result<Vec<u8>, BackupError> {
        let mut backup = Vec::new();
        if self.process(pid).is_some() {
            let directory = self.disk(pid).current_process();
            let source = self.running_source(pid)?;
            // Let the cluster run, because a real server may delete old segments while the base
            // backup is being copied.
            self.run(Duration::from_millis(10));
            source.write_with_base(base, directory, &mut backup)?;
        } else {
            let directory = self.disk(pid).start_process();
            let source = Source::stopped(directory.clone())?.require_data()?;
            source.write_with_base(base, directory, &mut backup)?;
        }
        Ok(backup)
    }

    fn running_source(&mut self, pid: Pid) -> Result<Source, BackupError> {
        let barrier = self.call(pid, Call::Barrier, Duration::from_secs(1));
        self.wait_for_result(barrier)
            .ok_or(BackupError::Stopped)?
            .map_err(|_| BackupError::TimedOut)?;
        let snapshots =
            self.process(pid).ok_or(BackupError::Stopped)?.parts.snapshots.store().clone();
        Source::running(pid, &snapshots, |after| {
            let excerpt = self.process(pid)?.parts.engine.excerpt(after);
            // Let the cluster run, because a real server may replace its snapshot while the backup
            // is in progress.
            self.run(Duration::from_millis(10));
            Some(excerpt)
        })
    }

    /// Restores a backup on a stopped server. That server's configuration file lists the servers of
    /// the new cluster.
    pub(crate) fn restore(&mut self, pid: Pid, backup: &[u8]) -> Result<BackupInfo, BackupError> {
        self.restore_with(pid, backup, RestoreTime::Check)
    }

    pub(crate) fn restore_with(
        &mut self,
        pid: Pid,
        backup: &[u8],
        time: RestoreTime,
    ) -> Result<BackupInfo, BackupError> {
        self.prepare_restore(pid, backup, RestoreOptions::new().time(time))?.commit()
    }

    pub(crate) fn prepare_restore(
        &mut self,
        pid: Pid,
        backup: &[u8],
        options: RestoreOptions,
    ) -> Result<Prepared<SimulatedFiles>, BackupError> {
        let id = ClusterId(self.random.u64(..));
        let secret = Secret::simulated(id.0);
        let new_member = MemberId(self.random.u64(..));
        let server = &self.servers[&pid];
        let backup = Reader::new(backup)?;
        let first =
            Owner { pid, cluster_name: None, new_member, listed_servers: server.file.len() };
        let target = server.file.clone();
        let wall_clock = server.wall_clock(self.now());
        let RestoreOptions { time, extent } = options;
        let request_limits = self.settings.requests;
        NewCluster { id, secret, first, target, wall_clock, time, extent, request_limits }
            .prepare(backup, server.disk.start_process())
    }

    /// Kills all servers, and sets up those in `file` with empty disks. Then restores `backup` on
    /// the server `first`. No server is started.
    pub(crate) fn rebuild(&mut self, file: &Servers, first: Pid, backup: &[u8]) {
        for pid in self.pids() {
            self.kill(pid);
        }
        for &pid in file.keys() {
            self.install(pid, file.clone());
        }
        self.restore(first, backup).unwrap();
    }
}
