//! Tells the operator about violations of Raft's safety.
//!
//! One bad member can show a violation to all others. So the problem ends by itself, and the server keeps working
//! meanwhile. A member that cannot follow its leader sees the violation again and again, so its problem lasts.

use std::time::Duration;

use super::routing::Router;
use super::timer::Timer;
use crate::consensus::Violation;
use crate::event::Event;
use crate::id::MemberId;
use crate::status::Problem;

/// The problem lasts this long after the last violation.
const PROBLEM_DURATION: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Violations {
    /// The description of the violation that began the problem.
    current: Option<String>,
    until_end: Timer,
}

impl Violations {
    /// Returns an event if the problem begins. So repeated packets do not flood the log.
    pub(super) fn handle(&mut self, violation: Violation, router: &Router) -> Option<Event> {
        self.until_end = Timer::after(PROBLEM_DURATION);
        if self.current.is_some() {
            return None;
        }
        let description = describe(violation, router);
        self.current = Some(description.clone());
        Some(Event::SafetyViolation(description))
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.until_end.tick(elapsed);
        if self.until_end.has_expired() {
            self.current = None;
        }
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        self.current.clone().map(Problem::SafetyViolation)
    }
}

fn describe(violation: Violation, router: &Router) -> String {
    let name = |member: MemberId| match router.pid_of(member) {
        Some(pid) => format!("server {pid}"),
        None => format!("member {member}"),
    };
    match violation {
        Violation::TwoLeaders { term, first, second } => {
            format!("both {} and {} lead term {term}", name(first), name(second))
        }
        Violation::ContradictedCommit { term, leader, index } => {
            format!("{} leads term {term} without the committed entry {index}", name(leader))
        }
    }
}
