//! Emits an event whenever a condition appears in the server's status or disappears from it, and
//! remembers incidents for a while.
//!
//! Most conditions are derived from the current state of some part of the engine, and
//! [`status`](crate::engine::status) collects them on demand. An *incident* is a one-off failure,
//! such as a failed file read, which leaves no such state behind. This module therefore stores each
//! incident for long enough that an operator or an alert can see it in the status.

use std::time::Duration;

use crate::consensus::Violation;
use crate::engine::routing::Router;
use crate::engine::timer::Timer;
use crate::event::Event;
use crate::id::MemberId;
use crate::status::{Condition, ConditionKind, Severity};

/// How long an incident (a one-off failure, such as a failed file read) stays in the status after
/// its last occurrence, if its severity is `Notice` or `Warning`.
const WARNING_LIFETIME: Duration = Duration::from_secs(300);

/// How long an incident (a one-off failure) with the severity `Problem` stays in the status. The
/// time is short because a server fails its readiness check while it reports a problem. A single
/// faulty member can make all other servers report a safety violation, and that must not keep all
/// of them unready for minutes.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(10);

/// How often the engine checks which conditions have appeared or disappeared, in order to emit
/// events for them. A condition that comes and goes between two checks causes no event.
const INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(in crate::engine) struct Conditions {
    /// The recent incidents, at most one for each combination of kind and severity.
    incidents: Vec<Incident>,
    /// The conditions reported by the runtime, that is, by the threads that run the engine and do
    /// its I/O. The engine cannot observe these conditions itself.
    external: Vec<Condition>,
    /// The conditions for which a `ConditionRaised` event has been emitted, but no
    /// `ConditionCleared` event yet.
    reported: Vec<Condition>,
    next_comparison: Timer,
}

#[derive(Debug)]
struct Incident {
    condition: Condition,
    lifetime: Timer,
}

impl Conditions {
    pub(in crate::engine) fn new() -> Self {
        Self {
            incidents: Vec::new(),
            external: Vec::new(),
            reported: Vec::new(),
            // Delay the first check for new conditions. Every server starts without a leader, and
            // usually finds one within moments, so an immediate check would log a needless "no
            // leader" problem at each start.
            next_comparison: Timer::after(INTERVAL),
        }
    }

    /// Returns the conditions that are stored here and not derived from the engine's state: the
    /// recent incidents, and the conditions that the runtime has reported.
    pub(in crate::engine) fn remembered(&self) -> impl Iterator<Item = &Condition> {
        self.incidents.iter().map(|incident| &incident.condition).chain(&self.external)
    }

    pub(in crate::engine) fn tick(&mut self, elapsed: Duration) {
        self.next_comparison.tick(elapsed);
        for incident in &mut self.incidents {
            incident.lifetime.tick(elapsed);
        }
        self.incidents.retain(|incident| !incident.lifetime.has_expired());
    }

    /// Adds an incident (a one-off failure) to the status for a limited time. If an incident of the
    /// same kind and severity is already listed, the listed one stays for longer and the new one is
    /// dropped. A repeating failure therefore cannot flood the application's log with events.
    pub(in crate::engine) fn handle_incident(&mut self, condition: Condition) {
        let lifetime = Timer::after(match condition.severity {
            Severity::Notice | Severity::Warning => WARNING_LIFETIME,
            Severity::Problem => PROBLEM_LIFETIME,
        });
        let is_repeated = |known: &&mut Incident| {
            known.condition.kind == condition.kind && known.condition.severity == condition.severity
        };
        match self.incidents.iter_mut().find(is_repeated) {
            Some(known) => known.lifetime = lifetime,
            None => {
                self.incidents.push(Incident { condition, lifetime });
                // Make the next check for new conditions due at once, so that the incident is
                // logged even if the process exits soon afterwards.
                self.next_comparison = Timer::default();
            }
        }
    }

    /// Replaces all conditions of one kind that the runtime has reported. An empty list clears
    /// them.
    pub(in crate::engine) fn handle_external(
        &mut self,
        kind: ConditionKind,
        conditions: Vec<Condition>,
    ) {
        self.external.retain(|known| known.kind != kind);
        self.external.extend(conditions);
    }

    /// Returns whether it is time to pass the current conditions to [`compare`](Self::compare).
    pub(in crate::engine) fn poll_comparison(&mut self) -> bool {
        self.next_comparison.fire(INTERVAL)
    }

    /// Returns an event for each condition that has ended or begun since the last call.
    pub(in crate::engine) fn compare(&mut self, current: Vec<Condition>) -> Vec<Event> {
        let mut events = Vec::new();
        for earlier in &self.reported {
            if !current.contains(earlier) {
                events.push(Event::ConditionCleared(earlier.clone()));
            }
        }
        for condition in &current {
            if !self.reported.contains(condition) {
                events.push(Event::ConditionRaised(condition.clone()));
            }
        }
        self.reported = current;
        events
    }
}

/// Returns the status condition that reports a violation of Raft's safety. A server that detects a
/// violation keeps running. If it stopped, a single faulty member could shut down all other servers
/// by sending them bad packets.
pub(in crate::engine) fn condition_of_violation(
    violation: Violation,
    router: &Router,
) -> Condition {
    let name = |member: MemberId| match router.pid_of(member) {
        Some(pid) => format!("server {pid}"),
        None => format!("member {member}"),
    };
    let evidence = match violation {
        Violation::TwoLeaders { term, first, second } => {
            format!("both {} and {} lead term {term}", name(first), name(second))
        }
        Violation::ContradictedCommit { term, leader, index } => {
            format!("{} leads term {term} without the committed entry {index}", name(leader))
        }
    };
    let message =
        format!("Raft's safety is violated: {evidence}; look for an old or copied data directory");
    Condition::problem(ConditionKind::SafetyViolation, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::INSTANT;

    fn failure(cause: &str) -> Condition {
        Condition::warning(ConditionKind::TransferFailed, cause)
    }

    #[test]
    fn a_condition_has_an_event_when_it_begins_changes_and_ends() {
        let mut conditions = Conditions::new();
        let full = failure("the disk is full");
        let broken = failure("the disk is broken");
        assert_eq!(conditions.compare(vec![full.clone()]), [Event::ConditionRaised(full.clone())]);
        assert_eq!(conditions.compare(vec![full.clone()]), []);
        assert_eq!(
            conditions.compare(vec![broken.clone()]),
            [Event::ConditionCleared(full), Event::ConditionRaised(broken.clone())]
        );
        assert_eq!(conditions.compare(Vec::new()), [Event::ConditionCleared(broken)]);
    }

    #[test]
    fn a_repeated_incident_extends_the_first_one() {
        let mut conditions = Conditions::new();
        for cause in ["first", "second"] {
            conditions.handle_incident(failure(cause));
            conditions.tick(WARNING_LIFETIME - INSTANT);
            assert!(conditions.remembered().eq([&failure("first")]));
        }
        conditions.tick(INSTANT);
        assert_eq!(conditions.remembered().next(), None);
    }
}
