//! The machine of a simulated server. It outlives its processes.

use std::time::Duration;

use raft_cluster::Pid;

use super::process::{Clocks, Exit, Process, Program, Worker};
use crate::event::Event;
use crate::membership::{Address, Key, Servers};
use crate::storage::SimulatedDisk;
use crate::timestamp::Timestamp;

/// The time of day at which a simulation begins.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_700_000_000);

pub(crate) const DISK_DELAY: Duration = Duration::from_micros(500);
pub(crate) const APPLY_DELAY: Duration = Duration::from_micros(20);

/// How often a blocked state machine looks whether the query ended. A test can end it early.
const QUERY_POLL: Duration = Duration::from_millis(50);

pub(crate) struct Server {
    pub disk: SimulatedDisk,
    /// The configuration file of the next process. It listens at its own url in this file.
    pub file: Servers,
    /// The key of the next process.
    pub key: Option<Key>,
    pub is_join_only: bool,
    /// The priority of the next process.
    pub leader_priority: u8,
    /// The program of the next process, if it is not that of the cluster.
    pub program: Option<Program>,
    /// The wall clock at the beginning of the simulation.
    pub clock_offset: Duration,
    /// The speed of both clocks while a process runs. At 100, they keep their offset.
    pub clock_percent: u32,
    /// The monotonic clock jumps this far before the next turn.
    pub clock_jump: Duration,
    /// How much the monotonic clock has gained by drifts and jumps, not counting what it has lost.
    pub clock_gain: Duration,
    /// How long a write to the disk takes.
    pub disk_delay: Duration,
    /// How long the state machine takes for a job.
    pub apply_delay: Duration,
    /// How much longer it takes for each command of a job.
    pub command_delay: Duration,
    /// A query blocks the state machine until this time.
    pub blocked_until: Duration,
    /// How much longer it takes to write or to load a snapshot.
    pub snapshot_delay: Duration,
    /// How long the engine takes to wake up. The inputs of that time share a turn.
    pub turn_delay: Duration,
    pub process: Option<Box<Process>>,
    /// How many processes were started.
    pub starts: u64,
    /// The events of all processes.
    pub events: Vec<Event>,
    /// Why each process ended.
    pub exits: Vec<Exit>,
    pub suspended_until: Duration,
    /// The earliest turn in the agenda.
    pub planned_turn: Duration,
}

impl Server {
    /// Returns a server that uses its first key in the file.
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
        let delay = if worker == Worker::Apply { self.apply_delay } else { self.disk_delay };
        let is_long = self.process.as_ref().is_some_and(|process| process.copies_state(worker));
        if is_long { delay + self.snapshot_delay } else { delay }
    }

    /// Returns how long the state machine needs for its next step, unless its job can end now.
    pub(crate) fn continue_applying(&mut self, now: Duration) -> Option<Duration> {
        if now < self.blocked_until {
            return Some(QUERY_POLL);
        }
        let is_slow = !self.command_delay.is_zero();
        (is_slow && self.process.as_mut()?.begin_command()).then_some(self.command_delay)
    }

    /// Lets the clocks drift and jump for the true time since the last turn, and reads them.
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
