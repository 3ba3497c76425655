//! Mistakes in the configuration of a server, or in that of a stranger.

use crate::id::Pid;
use crate::link::frame::{ClusterId, Frame, FrameHeader, Payload};
use crate::server_kind::ServerKind;
use crate::tests::fixtures;
use crate::tests::sim::id::ProcessId;
use crate::tests::sim::plan::{HEARTBEAT, NEVER};
use crate::time::Time;

/// A mistake that keeps a process from talking to any of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    ClusterName,
    /// The peers do not list the key of the process, so each handshake with the process fails.
    Key,
    /// The process is the server of a job. Two servers with this mistake would talk to each other.
    RunsJob,
}

/// The destination of the url that a process has configured for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Url {
    Right,
    ClosedPort,
    OwnAddress,
}

/// A server of another cluster whose configuration lists the address of one of our servers, the
/// *victim*. The stranger sends its heartbeats there.
pub(super) struct Stranger {
    pub(super) victim: Pid,
    header: FrameHeader,
    pub(super) due: Time,
    until: Time,
}

impl Stranger {
    /// Creates a stranger that uses the pid `from`, and believes that its peer `to` runs at the
    /// address of `victim`.
    pub(super) fn new(
        id: ProcessId,
        [from, to]: [Pid; 2],
        victim: Pid,
        now: Time,
        until: Time,
    ) -> Self {
        let header = FrameHeader {
            cluster: ClusterId::new(Some("staging"), ServerKind::Standalone),
            from,
            to,
            incarnation: fixtures::process(id),
            ..fixtures::header(1)
        };
        Self { victim, header, due: now, until }
    }

    /// Returns the next heartbeat, if it is due.
    pub(super) fn poll_transmit(&mut self, now: Time) -> Option<Frame> {
        if now < self.due {
            return None;
        }
        self.due = if now < self.until { now + HEARTBEAT } else { NEVER };
        Some(Frame { header: self.header, payload: Payload::HEARTBEAT })
    }
}
