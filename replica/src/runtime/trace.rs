//! Logs with the crate `tracing`. The span of each thread has the pid.

use std::fmt::Display;

use tracing::{error, info, warn};

use crate::event::Event;
use crate::status::{Problem, Role, Status, Warning};

pub(super) const TARGET: &str = "raft_replica";

/// Logs each change of the status once.
#[derive(Debug)]
pub(super) struct StatusLog(Status);

impl StatusLog {
    pub(super) fn new() -> Self {
        Self(Status::new(Role::Stopped))
    }

    pub(super) fn update(&mut self, status: Status) {
        let before = std::mem::replace(&mut self.0, status);
        let now = &self.0;
        if now.role != before.role || now.term != before.term {
            info!(target: TARGET, term = now.term, "the role of this server is {}", now.role);
        }
        if now.members != before.members {
            let mut voters = Vec::new();
            let mut learners = Vec::new();
            for member in &now.members {
                let pids = if member.voter { &mut voters } else { &mut learners };
                pids.push(member.pid.as_u32());
            }
            info!(target: TARGET, ?voters, ?learners, "a membership is committed");
        }
        match &now.waiting {
            waiting if *waiting == before.waiting => {}
            Some(waiting) => info!(target: TARGET, "the membership change {waiting}"),
            None => info!(target: TARGET, "the membership change is complete"),
        }
        match &now.problem {
            problem if *problem == before.problem => {}
            Some(problem @ (Problem::Joining | Problem::LoadingSnapshot)) => {
                info!(target: TARGET, "{problem}");
            }
            Some(problem) => warn!(target: TARGET, "{problem}"),
            None => info!(target: TARGET, "the server makes progress"),
        }
        // The text of a warning may change while its cause lasts.
        for warning in &now.warnings {
            if !has_kind(&before.warnings, warning.kind()) {
                warn!(target: TARGET, kind = warning.kind(), "{warning}");
            }
        }
        for warning in &before.warnings {
            if !has_kind(&now.warnings, warning.kind()) {
                info!(target: TARGET, kind = warning.kind(), "a warning has ended");
            }
        }
        for fault in now.faults.iter().filter(|fault| !before.faults.contains(fault)) {
            warn!(target: TARGET, "{fault}");
        }
    }
}

fn has_kind(warnings: &[Warning], kind: &str) -> bool {
    warnings.iter().any(|warning| warning.kind() == kind)
}

pub(super) fn event(event: &Event) {
    match event {
        // The status has the learners too.
        Event::Members(_) => {}
        Event::Leader(_) | Event::Snapshot(_) | Event::SnapshotReceived(_) => {
            info!(target: TARGET, "{event}");
        }
        Event::Damaged(_)
        | Event::SnapshotDamaged(_)
        | Event::Divergence { .. }
        | Event::SafetyViolation(_) => {
            error!(target: TARGET, "{event}");
        }
        _ => warn!(target: TARGET, "{event}"),
    }
}

pub(super) fn failure(failure: &impl Display) {
    error!(target: TARGET, "the server stops: {failure}");
}
