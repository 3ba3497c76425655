//! The simulated computer on which a server runs. Its disk, clocks and settings survive restarts of
//! the process.

use std::time::Duration;

use raft_cluster::Pid;

use super::process::{Clocks, Exit, Process, Program, Worker};
use crate::event::Event;
use crate::membership::{Address, Key, Servers};
use crate::storage::SimulatedDisk;
use crate::timestamp::Timestamp;

/// The wall-clock time at which a simulation begins, measured from the Unix epoch.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_700_000_000);

pub(crate) const DISK_DELAY: Duration = Duration::from_micros(500);
pub(crate) const APPLY_DELAY: Duration = Duration::from_micros(20);

/// How often a state machine that is blocked by a query checks `blocked_until` again. It polls
/// because a test may end the query early by lowering that field.
const QUERY_POLL: Duration = Duration::from_millis(50);

pub(crate) struct Server {
    pub disk: SimulatedDisk,
    /// The configuration file for the next start. The new process listens at the url that this file
    /// lists for it.
    pub file: Servers,
    /// The key that the server will use at its next start.
    pub key: Option<Key>,
    pub is_join_only: bool,
    /// The leader priority that the server will use at its next start.
    pub leader_priority: u8,
    /// The program that the server will run at its next start, or `None` for the cluster's default
    /// program.
    pub program: Option<Program>,
    /// The server's wall clock shows this offset plus the virtual time.
    pub clock_offset: Duration,
    /// The speed of the wall clock and the monotonic clock while a process runs, as a percentage of
    /// the true speed. At 100, the clocks do not drift.
    pub clock_percent: u32,
    /// How far the monotonic clock will jump forward before the engine's next turn.
    pub clock_jump: Duration,
    /// The total time by which the monotonic clock has run ahead, through drift and jumps. Periods
    /// in which the clock ran slow are not subtracted.
    pub clock_gain: Duration,
    /// How long a write to the disk takes.
    pub disk_delay: Duration,
    /// How long the state machine takes for a job.
    pub apply_delay: Duration,
    /// The extra time that the state machine takes for each command in a job, on top of
    /// `apply_delay`.
    pub command_delay: Duration,
    /// The extra time that the state machine takes for a job in which it calls `on_deadline`.
    pub deadline_delay: Duration,
    /// A query blocks the state machine until this time.
    pub blocked_until: Duration,
    /// The extra time that a job takes if it writes or loads a snapshot.
    pub snapshot_delay: Duration,
    /// How long the engine takes to wake up. All inputs that arrive during this delay are handled
    /// in the same turn.
    pub turn_delay: Duration,
    pub process: Option<Box<Process>>,
    /// How many times this server has been started. The value also identifies its current process.
    pub starts: u64,
    /// The events that this server has published, across all of its restarts.
    pub events: Vec<Event>,
    /// Why each process ended.
    pub exits: Vec<Exit>,
    pub suspended_until: Duration,
    /// The time of the earliest engine turn that is scheduled for this server, or `Duration::MAX`
    /// if none is.
    pub planned_turn: Duration,
}

impl Server {
    /// Returns a stopped server. Its key is the first one that `file` lists for `pid`, if there is
    /// any.
    pub(crate) fn new(pid: Pid, file: Servers, disk: SimulatedDisk) -> Self {
        Self {
            disk,
            key: file.get(&pid).and_then(|address| address.keys.first().cloned()),
            file,
            is_join_only: false,
            leader_priority: 0,
            program: None,
            clock_offset: EPOCH,
            clock_percent: 100,
            clock_jump: Duration::ZERO,
            clock_gain: Duration::ZERO,
            disk_delay: DISK_DELAY,
            apply_delay: APPLY_DELAY,
            command_delay: Duration::ZERO,
            deadline_delay: Duration::ZERO,
            blocked_until: Duration::ZERO,
            snapshot_delay: Duration::ZERO,
            turn_delay: Duration::from_micros(10),
            process: None,
            starts: 0,
            events: Vec::new(),
            exits: Vec::new(),
            suspended_until: Duration::ZERO,
            planned_turn: Duration::MAX,
        }
    }

    /// Returns how long the job of a worker takes.
    pub(crate) fn delay(&self, worker: Worker) -> Duration {
        let mut delay = if worker == Worker::Apply { self.apply_delay } else { self.disk_delay };
        let Some(process) = &self.process else { return delay };
        if process.copies_state(worker) {
            delay += self.snapshot_delay;
        }
        if worker == Worker::Apply && process.meets_deadline() {
            delay += self.deadline_delay;
        }
        delay
    }

    /// Returns how much longer the current apply job must wait, because a query blocks the state
    /// machine or because the job has another slow command. Returns `None` if the job can finish
    /// now.
    pub(crate) fn continue_applying(&mut self, now: Duration) -> Option<Duration> {
        if now < self.blocked_until {
            return Some(QUERY_POLL);
        }
        let is_slow = !self.command_delay.is_zero();
        (is_slow && self.process.as_mut()?.begin_command()).then_some(self.command_delay)
    }

    /// Applies the drift since `last_turn` and any pending jump to the server's clocks, and returns
    /// their readings.
    pub(crate) fn read_clocks(&mut self, now: Duration, last_turn: Duration) -> Clocks {
        let percent = self.clock_percent;
        let true_time = now - last_turn;
        let measured = true_time * percent / 100;
        self.clock_offset = (self.clock_offset + measured).saturating_sub(true_time);
        let elapsed = measured + std::mem::take(&mut self.clock_jump);
        self.clock_gain += elapsed.saturating_sub(true_time);
        Clocks { wall: self.wall_clock(now), elapsed, percent }
    }

    pub(crate) fn wall_clock(&self, now: Duration) -> Timestamp {
        Timestamp::after_epoch(self.clock_offset + now)
    }
}

/// Returns a configuration file without keys. The url of each server is its pid.
pub(crate) fn file(pids: impl IntoIterator<Item = Pid>) -> Servers {
    let address = |pid: Pid| Address { url: pid.to_string(), ..Address::default() };
    pids.into_iter().map(|pid| (pid, address(pid))).collect()
}
