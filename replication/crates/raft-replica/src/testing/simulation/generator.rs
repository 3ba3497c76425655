//! Generates the random logs of a simulation.

use std::fmt::Debug;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use fastrand::Rng;

use super::failure::Finding;
use super::log::{Request, Step, start};
use super::proposer::Proposer;
use crate::machine::StateMachine;
use crate::secret::Secret;

/// Each log uses one of these limits for the time between two entries, in milliseconds.
const PACES: [u64; 6] = [10, 300, 3_000, 10_000, 60_000, 3_600_000];

/// The generator sometimes advances the time straight to the state machine's next deadline, but
/// only if that deadline is less than this far away.
const MAX_JUMP: Duration = Duration::from_secs(400 * 86_400);

/// A simulated client repeats a command only within this time, and this number of entries, after
/// the original.
const REPEAT_WITHIN: (Duration, usize) = (Duration::from_secs(10), 4);

pub(crate) struct Generator {
    random: Rng,
    pace: u64,
    /// The length of the log at which the simulated rolling upgrade completes. Until then, commands
    /// that require the new version are left out, because a cluster with an old server would refuse
    /// them.
    upgraded_at: usize,
    last: Step,
}

impl Generator {
    pub(crate) fn new(seed: u64, version: u32, entries: usize) -> Self {
        let mut random = Rng::with_seed(seed);
        Self {
            pace: PACES[random.usize(..PACES.len())],
            upgraded_at: random.usize(..=entries),
            last: Step {
                index: 0,
                elapsed: Duration::ZERO,
                secret: Secret::simulated(seed),
                version,
                request: None,
            },
            random,
        }
    }

    /// Generates the entry that follows `log`. `deadline` is the state machine's next deadline
    /// after it has applied `log`.
    pub(crate) fn next<M: StateMachine<Command: Debug>>(
        &mut self,
        log: &[Step],
        deadline: Option<SystemTime>,
        command: impl FnOnce(&mut Rng) -> M::Command,
        proposer: &Proposer<M>,
    ) -> Result<Step, Finding> {
        let elapsed = self.last.elapsed + self.pause(deadline);
        let request = match (self.random.u8(..10), self.repetition(log, elapsed)) {
            (0, _) => None,
            (1 | 2, Some(request)) => Some(request),
            _ => Some(proposer.request(log.len(), &command(&mut self.random))?),
        };
        let Step { index, version, .. } = self.last;
        let request =
            request.filter(|it| it.command.version <= version || log.len() >= self.upgraded_at);
        self.last = Step {
            index: index + self.random.u64(1..=3),
            elapsed,
            secret: Secret::simulated(self.random.u64(..)),
            version: request.as_ref().map_or(version, |it| it.command.version.max(version)),
            request,
        };
        Ok(self.last.clone())
    }

    fn pause(&mut self, deadline: Option<SystemTime>) -> Duration {
        let until_deadline = deadline.map(|time| time.duration_since(start() + self.last.elapsed));
        match (self.random.u8(..16), until_deadline) {
            (0, Some(Ok(left))) if left < MAX_JUMP => left,
            (1..=4, _) => Duration::ZERO,
            _ => Duration::from_millis(self.random.u64(..self.pace)),
        }
    }

    fn repetition(&mut self, log: &[Step], now: Duration) -> Option<Rc<Request>> {
        let (time, entries) = REPEAT_WITHIN;
        let id = log.len().checked_sub(self.random.usize(1..=entries))?;
        let is_recent = now - log[id].elapsed <= time;
        log[id]
            .request
            .clone()
            .filter(|request| is_recent && request.id == id && request.may_repeat)
    }
}
