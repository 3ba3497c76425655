//! The work of the callers, which is the same for all contenders.

use std::ops::Range;
use std::time::{Duration, Instant};
use std::{hint, thread};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::payload::Payload;

/// The callers start during this time, and their calls do not count yet.
const WARM_UP: Duration = Duration::from_millis(150);

/// Each caller makes one call after the other.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Load {
    pub callers: usize,
    pub payload: Payload,
    /// How many other threads compute meanwhile, for each core.
    pub busy_threads_per_core: usize,
    pub duration: Duration,
}

impl Load {
    /// Starts the other threads, which run until the process ends.
    pub fn keep_cores_busy(self) -> Result<()> {
        for _ in 0..thread::available_parallelism()?.get() * self.busy_threads_per_core {
            thread::spawn(|| {
                loop {
                    hint::spin_loop();
                }
            });
        }
        Ok(())
    }

    /// Begins the warm-up, and returns a tally for each caller.
    pub fn begin(self) -> Vec<Tally> {
        let start = Instant::now() + WARM_UP;
        vec![Tally { measured: start..start + self.duration, calls: 0 }; self.callers]
    }

    /// Runs each caller on a thread of its own, and returns the calls per second.
    pub fn run_on_threads(self, caller: impl Fn(Tally) -> Result<u32> + Sync) -> Result<f64> {
        thread::scope(|scope| {
            let spawn = |tally| scope.spawn(|| caller(tally));
            let threads: Vec<_> = self.begin().into_iter().map(spawn).collect();
            let mut calls = 0;
            for thread in threads {
                calls += thread.join().expect("a panic ends the worker")?;
            }
            Ok(self.per_second(calls))
        })
    }

    pub fn per_second(self, calls: u32) -> f64 {
        f64::from(calls) / self.duration.as_secs_f64()
    }
}

/// Counts the responses that one caller receives within the measured time.
#[derive(Clone)]
pub struct Tally {
    measured: Range<Instant>,
    calls: u32,
}

impl Tally {
    /// Counts a response. Returns the total once the time is up.
    pub fn record(&mut self) -> Option<u32> {
        let now = Instant::now();
        if self.measured.contains(&now) {
            self.calls += 1;
        }
        (now >= self.measured.end).then_some(self.calls)
    }
}
