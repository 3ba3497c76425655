//! Logs with the crate `tracing`. The span of each thread includes the pid.

use std::fmt::Display;

use crate::event::Event;
use crate::status::{Condition, ConditionKind, Role, Severity, Status};

pub(crate) const TARGET: &str = "raft_replica";

/// Logs an event at a level such as `info`.
///
/// The usual subscriber panics if it cannot write, as on a full disk. That must not stop the
/// server, and the panic hook has already reported it, if it could.
macro_rules! log {
    ($level:ident, $($event:tt)+) => {{
        let log = || tracing::$level!(target: $crate::runtime::trace::TARGET, $($event)+);
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(log));
    }};
}

pub(crate) use log;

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
            log!(info, term = now.term, "the role of this server is {}", now.role);
        }
        if now.members != before.members {
            let mut voters = Vec::new();
            let mut learners = Vec::new();
            for member in &now.members {
                let pids = if member.voter { &mut voters } else { &mut learners };
                pids.push(member.pid.as_u32());
            }
            log!(info, ?voters, ?learners, "a membership is committed");
        }
    }
}

pub(super) fn event(event: &Event) {
    match event {
        // `StatusLog` logs membership changes instead, because the status also lists the learners.
        Event::Members(_) => {}
        Event::ConditionRaised(condition) => raised(condition),
        Event::ConditionCleared(condition) => {
            log!(info, kind = %condition.kind, "{event}");
        }
        Event::Leader(_)
        | Event::Handover { .. }
        | Event::Snapshot(_)
        | Event::SnapshotReceived(_) => {
            log!(info, "{event}");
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
            log!(error, %kind, "{condition}");
        }
        // Joining, loading a snapshot and stopping are part of a normal start or shutdown, so they
        // are not warnings.
        (Joining | LoadingSnapshot | Stopping, _) | (_, Severity::Notice) => {
            log!(info, %kind, "{condition}");
        }
        _ => log!(warn, %kind, "{condition}"),
    }
}

pub(super) fn failure(failure: &impl Display) {
    log!(error, "the server stops: {failure}");
}

#[test]
fn a_subscriber_that_panics_costs_only_its_lines() {
    let full_disk = || -> std::io::Sink { std::panic::resume_unwind(Box::new("no space left")) };
    let subscriber = tracing_subscriber::fmt().with_writer(full_disk).finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    event(&Event::Leader(None));
    StatusLog::new().update(Status::new(Role::Leader));
    failure(&"the disk is full");
}
