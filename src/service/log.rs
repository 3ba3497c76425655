//! The log of a service: the `tracing` subscriber if there is one, and otherwise stderr.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::Pid;
use crate::sync::Mutex;
use crate::text::{escaped, shortened};
use crate::trace::{self, log, warn_loudly};

/// How many lines a [`LogThrottle`] admits in each [`PERIOD`].
const LINES_PER_PERIOD: u64 = 10;
const PERIOD: Duration = Duration::from_secs(60);

/// The length in bytes to which a `LogThrottle` shortens each line, so that the line fits into one
/// write to a pipe. Lines can be long because an error can quote a whole message.
const MAX_LINE: usize = 1_000;

#[derive(Clone)]
pub(super) struct ServiceLog {
    pid: Pid,
    /// Lets all threads of the service log to the `tracing` subscriber of the thread that called
    /// `run`.
    log_context: trace::LogContext,
}

impl ServiceLog {
    pub(super) fn new(pid: Pid) -> Self {
        Self { pid, log_context: trace::LogContext::current() }
    }

    /// Logs a warning. The line begins with the server's name, such as "server 2", so `warning`
    /// must continue that sentence, as in "is still stopping".
    pub(super) fn warn(&self, warning: &str) {
        self.log_context.within(|| warn_loudly(&format!("server {} {warning}", self.pid)));
    }

    /// Logs that the stop begins, or what it waits for.
    pub(super) fn stopping(&self, line: &str) {
        self.log_context.within(|| {
            log!(info, "server", "the service stops", pid = self.pid.as_u32(), state = line);
            self.print_without_subscriber(line);
        });
    }

    /// Logs the line for an event. The level is only `debug`, because the server itself already
    /// logs each change to a `tracing` subscriber.
    pub(super) fn event(&self, line: &str) {
        self.log_context.within(|| {
            log!(
                debug,
                "server",
                "the service has an event",
                pid = self.pid.as_u32(),
                event = line
            );
            self.print_without_subscriber(line);
        });
    }

    fn print_without_subscriber(&self, line: &str) {
        if trace::has_subscriber() {
            return;
        }
        // Without a subscriber, `warn_loudly` writes to stderr, and never blocks.
        warn_loudly(&format!("server {}: {line}", self.pid));
    }
}

/// Limits the rate of one kind of log line, such as "refuses a question". A single message can
/// cause such a line, so a peer could otherwise flood the log.
#[derive(Default)]
pub(super) struct LogThrottle(Mutex<ThrottlePeriod>);

#[derive(Default)]
struct ThrottlePeriod {
    began: Option<Instant>,
    /// How many lines were passed to `admit` in this period, including those that were left out.
    lines: u64,
}

impl LogThrottle {
    /// Returns the text to log, or `None` if this period's limit of lines is used up.
    pub(super) fn admit(&self, line: impl Display) -> Option<String> {
        self.admit_at(Instant::now(), line)
    }

    fn admit_at(&self, now: Instant, line: impl Display) -> Option<String> {
        let mut period = self.0.lock();
        let mut left_out = 0;
        if period.began.is_none_or(|began| now.duration_since(began) >= PERIOD) {
            left_out = period.lines.saturating_sub(LINES_PER_PERIOD);
            *period = ThrottlePeriod { began: Some(now), lines: 0 };
        }
        period.lines += 1;
        if period.lines > LINES_PER_PERIOD {
            return None;
        }
        // The outer `shortened` enforces the limit, because escaping can lengthen the line. The
        // inner one is an optimization, which avoids escaping a huge text.
        let line = shortened(escaped(shortened(line, MAX_LINE)), MAX_LINE);
        Some(if left_out > 0 {
            format!("{line} (after {left_out} such lines that were left out)")
        } else if period.lines == LINES_PER_PERIOD {
            format!("{line} (further such lines are left out for up to a minute)")
        } else {
            line
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_yields_ten_lines_per_minute_and_the_number_of_the_others() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        let lines: Vec<_> = (0..1_000).filter_map(|_| throttle.admit_at(start, "no")).collect();
        assert_eq!(lines[..9], ["no"; 9]);
        assert_eq!(lines[9..], ["no (further such lines are left out for up to a minute)"]);

        assert_eq!(throttle.admit_at(start + PERIOD / 2, "no"), None);
        let next = throttle.admit_at(start + PERIOD, "no").unwrap();
        assert_eq!(next, "no (after 991 such lines that were left out)");
        assert_eq!(throttle.admit_at(start + PERIOD, "no").unwrap(), "no");
    }

    #[test]
    fn a_line_is_cut_in_the_middle_and_cannot_forge_another() {
        let throttle = LogThrottle::default();
        let line = throttle.admit(format!("start {} end", "ä".repeat(1_000_000))).unwrap();
        assert!(line.starts_with("start ää") && line.ends_with("ää end"), "{line}");
        assert!(line.len() <= MAX_LINE);
        assert_eq!(throttle.admit("\x1b".repeat(1_000)).unwrap().len(), MAX_LINE);
        assert_eq!(throttle.admit("a\nb").unwrap(), r"a\nb");
    }
}
