//! Prints the progress of a run.

use std::sync::LazyLock;
use std::time::Instant;

/// Prints a line with the time since the first one.
pub fn log(line: &str) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    println!("{:>8.2} s  {line}", START.elapsed().as_secs_f64());
}
