//! Sends commands with `wrk`.

use std::ops::Range;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use lab::process::run;
use lab::table::Sample;
use serde::Deserialize;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/service/commands.lua");

#[derive(Clone, Copy)]
pub struct Wrk {
    pub seconds: u32,
}

/// The last line of the script's output.
#[derive(Deserialize)]
pub struct Outcome {
    /// The responses with the status 200.
    pub successes: u64,
    failures: u64,
    micros: u64,
}

impl Wrk {
    /// Posts new values for random keys to the url, over 64 connections.
    pub fn put(self, url: &str, keys: Range<usize>) -> Result<Outcome> {
        self.post(url, 64, "put", keys)
    }

    /// Books random items among the first ones. Their names are [keys](key).
    pub fn book(self, url: &str, connections: usize, items: usize) -> Result<Outcome> {
        self.post(url, connections, "book", 0..items)
    }

    fn post(
        self,
        url: &str,
        connections: usize,
        kind: &str,
        keys: Range<usize>,
    ) -> Result<Outcome> {
        let seed = fastrand::usize(..100_000_000);
        let mut command = Command::new("wrk");
        command.args([
            "--threads",
            "1",
            "--connections",
            &connections.to_string(),
            "--script",
            SCRIPT,
        ]);
        command.args(["--duration", &self.seconds.to_string(), url, "--", kind]);
        command.args([keys.start, keys.len(), seed].map(|number| number.to_string()));

        let output = run(&mut command)?;
        let last_line = output.lines().last().context("wrk has printed nothing")?;
        let outcome: Outcome = serde_json::from_str(last_line).context(output.clone())?;
        ensure!(outcome.successes > 0, "no write has succeeded: {output}");
        if outcome.failures > 0 {
            eprintln!("{} requests to {url} have failed, and do not count", outcome.failures);
        }
        Ok(outcome)
    }
}

impl Outcome {
    pub fn rate(&self) -> Sample {
        Sample::PerSecond(self.successes as f64 * 1e6 / self.micros as f64)
    }
}

/// Returns a key as the script writes it.
pub fn key(number: usize) -> String {
    format!("{number:08}")
}
