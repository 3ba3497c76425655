//! Prints the progress and the results. A missed goal does not end the experiment.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

pub const MIB: u64 = 1 << 20;

pub struct Goals {
    started: Instant,
    missed: Vec<String>,
}

impl Goals {
    pub fn new() -> Self {
        Self { started: Instant::now(), missed: Vec::new() }
    }

    pub fn begin_step(&self, step: &str) {
        println!("\n{:.0} s: {step}", self.started.elapsed().as_secs_f64());
    }

    pub fn note(&self, text: &str) {
        println!("          {text}");
    }

    pub fn check_bytes(&mut self, what: &str, bytes: u64, limit: u64) {
        let text = format!("{what}: {} MiB (goal: below {} MiB)", bytes / MIB, limit / MIB);
        if bytes < limit { self.meet(&text) } else { self.miss(text) }
    }

    pub fn check_time(&mut self, what: &str, time: Duration, limit: Duration) {
        let text = format!("{what}: {time:.2?} (goal: at most {limit:?})");
        if time <= limit { self.meet(&text) } else { self.miss(text) }
    }

    pub fn check_count(&mut self, what: &str, count: usize, wanted: usize) {
        let text = format!("{what}: {count} (goal: {wanted})");
        if count == wanted { self.meet(&text) } else { self.miss(text) }
    }

    /// Fails if a goal was missed.
    pub fn finish(&self) -> Result<()> {
        ensure!(self.missed.is_empty(), "goals are missed:\n{}", self.missed.join("\n"));
        self.begin_step("all goals are met");
        Ok(())
    }

    fn meet(&self, text: &str) {
        println!("  ok      {text}");
    }

    fn miss(&mut self, text: String) {
        println!("  MISSED  {text}");
        self.missed.push(text);
    }
}
