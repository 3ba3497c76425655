//! The operations that both the handle and the admin socket offer.

use std::time::Duration;

use raft_cluster::{Config, Pid};

use super::error::{ReadError, TransferError};
use crate::engine::{Call, Question, ReconfigureUntil};
use crate::membership::{Servers, servers_of};
use crate::runtime::Shared;
use crate::status::{CheckError, ClusterStatus, Plan, ReconfigureError};

/// Operates a server without knowing its state machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operator<'a> {
    pub shared: &'a Shared,
    /// The configuration with which the server started.
    pub config: &'a Config,
    pub timeout: Duration,
}

impl Operator<'_> {
    pub(super) fn cluster_status(self) -> Option<ClusterStatus> {
        Some(self.shared.control.inquire(Question::Status, self.timeout)?.status)
    }

    pub(super) fn check(self, question: Question) -> Result<(), CheckError> {
        let answer = self.shared.control.inquire(question, self.timeout);
        answer.ok_or_else(|| CheckError::Problem(self.shared.stopped.problem()))?.verdict
    }

    pub(super) fn transfer_leadership(self, to: Pid) -> Result<(), TransferError> {
        let result = self.shared.control.call(Call::TransferLeadership(to), self.timeout);
        result.ok_or(TransferError::Stopped)?.map_err(|_| TransferError::TimedOut { to })
    }

    pub(super) fn reconfigure(self, config: &Config) -> Result<(), ReconfigureError> {
        let result =
            self.shared.control.call(Call::Reconfigure(self.target(config)?), self.timeout);
        result.ok_or(ReconfigureError::Stopped)?
    }

    pub(super) fn reconfigure_from(
        self,
        base: Servers,
        config: &Config,
        until: ReconfigureUntil,
    ) -> Result<(), ReconfigureError> {
        let servers = self.target(config)?;
        let call = Call::ReconfigureFrom { base, servers, until };
        self.shared.control.call(call, self.timeout).ok_or(ReconfigureError::Stopped)?
    }

    /// Returns the cluster's server list, including every change that was committed before this
    /// call.
    pub(super) fn servers(self) -> Result<Servers, ReadError> {
        let barrier =
            self.shared.control.call(Call::Barrier, self.timeout).ok_or(ReadError::Stopped)?;
        barrier.map_err(|_| ReadError::TimedOut)?;
        self.shared.control.target().ok_or(ReadError::Stopped)
    }

    pub(super) fn plan(self, config: &Config) -> Result<Plan, ReconfigureError> {
        let target = self.target(config)?;
        self.shared
            .control
            .call(Call::Barrier, self.timeout)
            .ok_or(ReconfigureError::Stopped)??;
        let plan =
            self.cluster_status().and_then(|status| self.shared.control.plan(target, status));
        plan.ok_or(ReconfigureError::Stopped)?
    }

    fn target(self, config: &Config) -> Result<Servers, ReconfigureError> {
        let has_keys =
            |config: &Config| config.pids().iter().any(|&pid| config.public_key(pid).is_some());
        if config.cluster() != self.config.cluster() || has_keys(config) != has_keys(self.config) {
            return Err(ReconfigureError::OtherCluster);
        }
        Ok(servers_of(config)?)
    }
}
