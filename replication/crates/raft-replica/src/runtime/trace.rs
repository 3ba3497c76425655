//! Logs with the crate `tracing`. The span of each thread includes the pid.

use std::fmt::Display;

use tracing::{error, info, warn};

use crate::event::Event;
use crate::status::{Condition, ConditionKind, Role, Severity, Status};

pub(super) const TARGET: &str = "raft_replica";

/// Remembers the previous status, in order to log each change of the role, the term or the members
/// once.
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
    }
}

pub(super) fn event(event: &Event) {
    match event {
        // `StatusLog` logs membership changes instead, because the status also lists the learners.
        Event::Members(_) => {}
        Event::ConditionRaised(condition) => raised(condition),
        Event::ConditionCleared(condition) => {
            info!(target: TARGET, kind = %condition.kind, "{event}");
        }
        Event::Leader(_)
        | Event::Handover { .. }
        | Event::Snapshot(_)
        | Event::SnapshotReceived(_) => {
            info!(target: TARGET, "{event}");
        }
    }
}

fn raised(condition: &Condition) {
    use ConditionKind::{
        Corruption, Diverged, Joining, LoadingSnapshot, SafetyViolation, Stopping,
    };
    let kind = condition.kind;
    match (kind, condition.severity) {
        (Corruption | Diverged | SafetyViolation, _) => {
            error!(target: TARGET, %kind, "{condition}");
        }
        // Joining, loading a snapshot and stopping are part of a normal start or shutdown, so they
        // are not warnings.
        (Joining | LoadingSnapshot | Stopping, _) | (_, Severity::Notice) => {
            info!(target: TARGET, %kind, "{condition}");
        }
        _ => warn!(target: TARGET, %kind, "{condition}"),
    }
}

pub(super) fn failure(failure: &impl Display) {
    error!(target: TARGET, "the server stops: {failure}");
}
