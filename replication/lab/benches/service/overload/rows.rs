//! Defines the requests of each row, and the resource that they saturate.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

/// 100 Mbit/s.
pub const LINE_BYTES_PER_SECOND: u64 = 12_500_000;
pub const DISK_BYTES_PER_SECOND: u64 = 5_000_000;
pub const CPU_CORES: f64 = 0.5;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Row {
    /// Queries with answers of 250 kB
    LineAnswers,
    /// Commands with responses of 250 kB
    LineResponses,
    /// Commands of 1 MB, with `Expect: 100-continue`
    LineUploads,
    /// The same without `Expect`. This row has no goal
    LineEagerUploads,
    /// Commands of 100 kB
    Disk,
    /// Commands that compute for 10 ms
    CpuApply,
    /// Queries that compute for 10 ms
    CpuQuery,
    /// A new TLS connection for each query, with an RSA key of 4,096 bits
    CpuHandshakes,
}

pub struct Workload {
    pub bottleneck: Bottleneck,
    pub kind: Kind,
    pub job: Job,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Bottleneck {
    LineToClients,
    LineToServers,
    Disk,
    Cpu,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Command,
    /// A command whose body waits for `100 Continue`.
    AnnouncedCommand,
    Query,
    /// A query on a new TLS connection.
    Handshake,
}

/// A command or a query of `costly-service`.
#[derive(Default, Serialize)]
pub struct Job {
    padding: String,
    cpu_millis: u64,
    result_bytes: usize,
}

impl Row {
    pub fn workload(self) -> Workload {
        let download = Job { result_bytes: 250_000, ..Job::default() };
        let upload = |bytes| Job { padding: "x".repeat(bytes), ..Job::default() };
        let computation = Job { cpu_millis: 10, ..Job::default() };
        let (bottleneck, kind, job) = match self {
            Self::LineAnswers => (Bottleneck::LineToClients, Kind::Query, download),
            Self::LineResponses => (Bottleneck::LineToClients, Kind::Command, download),
            Self::LineUploads => {
                (Bottleneck::LineToServers, Kind::AnnouncedCommand, upload(1_000_000))
            }
            Self::LineEagerUploads => (Bottleneck::LineToServers, Kind::Command, upload(1_000_000)),
            Self::Disk => (Bottleneck::Disk, Kind::Command, upload(100_000)),
            Self::CpuApply => (Bottleneck::Cpu, Kind::Command, computation),
            Self::CpuQuery => (Bottleneck::Cpu, Kind::Query, computation),
            Self::CpuHandshakes => (Bottleneck::Cpu, Kind::Handshake, Job::default()),
        };
        Workload { bottleneck, kind, job }
    }
}

/// Prints the name that the command line accepts.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no row is hidden");
        f.write_str(value.get_name())
    }
}

impl Workload {
    /// Returns the requests per second that the bottleneck allows without any overhead.
    ///
    /// The cost of a handshake depends on the machine, so its limit is unknown.
    pub fn max_rate(&self) -> Option<f64> {
        let request_bytes = self.job.padding.len() as f64;
        let rate = match self.bottleneck {
            Bottleneck::LineToClients => {
                LINE_BYTES_PER_SECOND as f64 / self.job.result_bytes as f64
            }
            Bottleneck::LineToServers => LINE_BYTES_PER_SECOND as f64 / request_bytes,
            Bottleneck::Disk => DISK_BYTES_PER_SECOND as f64 / request_bytes,
            Bottleneck::Cpu if self.kind == Kind::Handshake => return None,
            Bottleneck::Cpu => CPU_CORES * 1e3 / self.job.cpu_millis as f64,
        };
        Some(rate)
    }
}
