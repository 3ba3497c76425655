//! The faults of the servers, and of the network between them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// One direction between two servers loses everything for a while.
    PartitionOneWay,
    /// Both directions between two servers lose everything for a while.
    Partition,
    /// One server is cut off from all others.
    Isolate,
    /// One direction holds back all frames for a while, and then delivers them.
    Stall,
    /// The connections between two servers break. Some or all frames in flight are lost.
    Reset,
    /// A socket accepts everything and sends nothing, until it is replaced.
    Blackhole,
    Kill,
    /// A new process takes over an address. The old one keeps running, but hears nothing.
    TakeOver,
    /// The process does not run for a while.
    Suspend,
    /// The application does not read for a while.
    StopReading,
    /// The application drops its inbox.
    DropInbox,
    /// The application drops all its outboxes, so the server finishes. It starts again later.
    Leave,
    /// The application calls `finish`, whether or not it has dropped its outboxes.
    Finish,
    /// The application drops its server.
    DropServer,
    /// The application drops its server in a panic.
    Panic,
    /// The server shuts down without waiting for what its peers still send. The application may
    /// continue to send.
    ShutDown,
    /// The application drains its server, and keeps sending, answering and asking. It shuts down
    /// once it has handled its inbox, unless the drain times out first. If the server is already
    /// ending, the drain only sets a deadline.
    Drain,
    /// The application sends whenever there is space, for a while.
    Flood,
    /// A server removes a peer from its configuration for a while.
    RemovePeer,
    /// A server gets another address for a peer.
    Reroute,
    /// The server is killed or shut down, and its next process has a mistake in its configuration.
    Misconfigure,
    /// A server of another cluster sends heartbeats for a while, with a pid of this cluster.
    Stranger,
    /// The server begins any kind of ending, has to wait for a peer, and is suspended during that
    /// wait.
    SuspendedEnding,
    /// For a while, each process of a server fails soon after its start, and is slow to exit,
    /// because it cannot reach a peer.
    CrashLoop,
}

pub(super) const FAULTS: [Fault; 24] = [
    Fault::PartitionOneWay,
    Fault::Partition,
    Fault::Isolate,
    Fault::Stall,
    Fault::Reset,
    Fault::Blackhole,
    Fault::Kill,
    Fault::TakeOver,
    Fault::Suspend,
    Fault::StopReading,
    Fault::DropInbox,
    Fault::Leave,
    Fault::Finish,
    Fault::DropServer,
    Fault::Panic,
    Fault::ShutDown,
    Fault::Drain,
    Fault::Flood,
    Fault::RemovePeer,
    Fault::Reroute,
    Fault::Misconfigure,
    Fault::Stranger,
    Fault::SuspendedEnding,
    Fault::CrashLoop,
];
