//! Logs the caller and the outcome of each request. No line contains a token, a body or any other
//! text from the client.

use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::StatusCode;
use parking_lot::Mutex;
use raft_replica::RequestId;
use tracing::field;

use super::endpoint::Endpoint;
use crate::caller::Caller;
use crate::failure::Code;
use crate::listener::ClientAddress;

const TARGET: &str = "raft_service::requests";

/// How many denied requests are logged as warnings in each [`WINDOW`]. Anyone can send a request
/// with a wrong token, so without this limit an attacker could fill the disk with warnings.
const MAX_WARNINGS: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RequestLog(Mutex<WarningLimit>);

/// Collects the fields of the log line for one request. The line is written when this value is
/// dropped, so a request is logged even if its client disconnects and the handler is cancelled.
pub(super) struct LogLine<'a> {
    log: &'a RequestLog,
    endpoint: Endpoint,
    address: Option<SocketAddr>,
    pub arrival: Instant,
    pub caller: Option<Caller>,
    pub request_id: Option<RequestId>,
    /// For a successful command, the index in the Raft log of the entry that this request proposed.
    /// This is the `Entry::index` with which the command was applied, unless the request is a retry
    /// of a command that was applied earlier.
    pub index: Option<u64>,
    pub status: Option<StatusCode>,
    pub failure: Option<Code>,
}

#[derive(Default)]
struct WarningLimit {
    window_start: Option<Instant>,
    warnings: u32,
    /// How many denied requests were not logged as warnings since the last warning.
    suppressed: u64,
}

impl RequestLog {
    pub(super) fn begin(&self, endpoint: Endpoint, request: &Request) -> LogLine<'_> {
        LogLine {
            log: self,
            endpoint,
            address: request.extensions().get().map(|&ClientAddress(address)| address),
            arrival: Instant::now(),
            caller: None,
            request_id: None,
            index: None,
            status: None,
            failure: None,
        }
    }
}

impl LogLine<'_> {
    /// Returns `ok`, or why the request failed.
    fn code(&self) -> &'static str {
        match self.status {
            Some(_) => self.failure.map_or("ok", Code::name),
            None => "disconnected",
        }
    }
}

impl Drop for LogLine<'_> {
    fn drop(&mut self) {
        // Do not log the health checks. Anyone may call them, and their lines would drown out the
        // other requests.
        if self.endpoint.needed_right().is_none() {
            return;
        }
        // This is a macro because `tracing` requires the level of an event to be a constant.
        macro_rules! log {
            ($level:ident, $($rest:tt)+) => {
                tracing::$level!(
                    target: TARGET,
                    path = self.endpoint.path(),
                    caller = self.caller.as_ref().and_then(Caller::name),
                    address = self.address.map(field::display),
                    request_id = self.request_id.map(field::display),
                    index = self.index.map(field::display),
                    status = self.status.map(|status| status.as_u16()),
                    code = self.code(),
                    micros = u64::try_from(self.arrival.elapsed().as_micros()).unwrap_or(u64::MAX),
                    $($rest)+
                )
            };
        }
        let is_refused = matches!(self.failure, Some(Code::Unauthorized | Code::Forbidden));
        let warning = if is_refused { self.log.0.lock().admit(Instant::now()) } else { None };
        match warning {
            Some(suppressed) => log!(warn, suppressed, "access denied"),
            None => log!(debug, "request"),
        }
    }
}

impl WarningLimit {
    /// Counts a denied request. Returns `None` if the limit of warnings is reached. Otherwise the
    /// caller should log a warning, and the result is the number of warnings that were suppressed
    /// since the previous one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now >= start + WINDOW) {
            self.window_start = Some(now);
            self.warnings = 0;
        }
        if self.warnings == MAX_WARNINGS {
            self.suppressed += 1;
            return None;
        }
        self.warnings += 1;
        Some(mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_gets_ten_warnings_and_the_next_window_counts_the_rest() {
        let start = Instant::now();
        let mut limit = WarningLimit::default();
        let flood = (0..1_000).map(|number| start + Duration::from_millis(number));
        assert_eq!(flood.filter_map(|now| limit.admit(now)).count(), 10);
        assert_eq!(limit.admit(start + WINDOW), Some(990));
        assert_eq!(limit.admit(start + WINDOW), Some(0));
    }
}
