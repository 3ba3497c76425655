//! Describes the faults that keep servers from talking to each other.

use raft_cluster::Pid;

use crate::status::{Condition, ConditionKind};

/// An observation that explains why a server cannot talk to another one.
///
/// The cluster may work despite such a fault, so the status reports it only as a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectivityFault {
    /// The fault concerns this peer.
    Peer(Pid, PeerFault),
    /// This server has rejected a connection because it does not know the key that the other side
    /// used. Anyone who can reach the port can cause such a rejection. The status therefore shows
    /// this fault only if a listed peer could be the cause, that is, while a listed peer fails the
    /// handshake or has announced its shutdown.
    UnlistedKey,
    /// A peer proved its identity, but rejects this server's key.
    OwnKeyRejected,
    /// This server has rejected a connection because the other side used no key. Any stranger can
    /// cause such a rejection, so the status shows this fault only while a listed peer fails the
    /// handshake or has announced its shutdown.
    MissingKey,
    /// The server rejects a peer whose configuration specifies a different cluster name.
    ClusterName,
    /// This server rejects a peer that speaks an incompatible version of the transport's protocol.
    /// The value is the peer's version.
    TransportVersion(u8),
}

/// Why a server cannot talk to a certain peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerFault {
    /// The peer announced that it is leaving, and has not reconnected since.
    Left,
    /// The peer's host name does not resolve.
    UnknownHost,
    /// No process listens at the peer's url.
    Refused,
    /// The peer's url cannot be reached, or does not answer.
    Unreachable,
    /// The peer accepts connections, but never responds. One cause is that the peer does not list
    /// this server.
    Silent,
    /// This server receives the peer's messages, but the peer does not receive this server's.
    OneWay,
    /// The handshake fails, mostly because one side rejects the key of the other.
    Handshake,
    /// The peer and the server share no version of this library's protocol.
    ProtocolVersion {
        /// The newest protocol version that this server speaks.
        own: u8,
        /// The newest protocol version that the peer speaks.
        peer: u8,
        /// The oldest protocol version that this server speaks.
        own_oldest: u8,
        /// The oldest protocol version that the peer speaks.
        peer_oldest: u8,
    },
    /// Two processes run with the peer's pid.
    Cloned,
    /// The peer's data directory belongs to another cluster.
    ForeignCluster,
    /// The peer has a different member id than the one that the log records for its pid, so it has
    /// lost its data.
    LostData,
    /// The peer connects to this server, but is not in this server's list of peers.
    NotListed,
    /// The peer asks to join, but its program is too old.
    TooOld {
        /// The version of the cluster.
        cluster: u32,
        /// The [`VERSION`](crate::StateMachine::VERSION) of the peer's program.
        program: u32,
    },
}

impl ConnectivityFault {
    pub(in crate::engine) fn condition(self) -> Condition {
        let (kind, message) = match self {
            Self::Peer(pid, fault) => {
                let (kind, predicate) = fault.describe();
                return Condition::warning(kind, format!("server {pid} {predicate}")).about([pid]);
            }
            Self::UnlistedKey => (
                ConditionKind::KeyRejected,
                "unauthenticated connections are rejected, since their key is not listed or was revoked",
            ),
            Self::OwnKeyRejected => (
                ConditionKind::KeyRejected,
                "this server's key is rejected by a peer that does not list it: check the keys in the configurations \
                 of both",
            ),
            Self::MissingKey => (
                ConditionKind::KeyRejected,
                "unauthenticated connections are rejected, since they use no keys",
            ),
            Self::ClusterName => (
                ConditionKind::ConfigMismatch,
                "a peer is rejected, since its configuration has another cluster name: use the same name on all \
                 servers",
            ),
            Self::TransportVersion(version) => {
                let message = format!(
                    "a peer speaks version {version} of the transport's protocol: run compatible releases"
                );
                return Condition::warning(ConditionKind::ProtocolMismatch, message);
            }
        };
        Condition::warning(kind, message)
    }
}

impl PeerFault {
    /// Returns the kind of condition that reports this fault, and the text that follows "server N"
    /// in the condition's message.
    fn describe(self) -> (ConditionKind, String) {
        use ConditionKind as Kind;
        let (kind, predicate) = match self {
            Self::ProtocolVersion { own, peer, own_oldest, peer_oldest } => {
                let predicate = format!(
                    "speaks protocol versions {peer_oldest} to {peer} instead of {own_oldest} to {own}: run \
                     compatible releases"
                );
                return (Kind::ProtocolMismatch, predicate);
            }
            Self::TooOld { cluster, program } => {
                let predicate = format!(
                    "cannot join, since its program has version {program}: start version {cluster} or later there"
                );
                return (Kind::IncompatibleProgram, predicate);
            }
            Self::Silent => (
                Kind::Unreachable,
                "accepts connections, but does not answer: it does not list this server yet, it hangs, or packets \
                 are lost",
            ),
            Self::Left => (
                Kind::Unreachable,
                "has shut down or removed this server, and has not connected since",
            ),
            Self::UnknownHost => (
                Kind::Unreachable,
                "has a host name that does not resolve: check its url and the DNS",
            ),
            Self::Refused => (
                Kind::Unreachable,
                "refuses connections: it does not run, or listens at another url",
            ),
            Self::Unreachable => {
                (Kind::Unreachable, "cannot be reached: check its machine and the network")
            }
            Self::OneWay => (
                Kind::Unreachable,
                "reaches this server, but receives nothing from it: check its url, the firewall, and that no two \
                 processes use the same pid",
            ),
            Self::Handshake => (
                Kind::KeyRejected,
                "fails the handshake: one side does not list the key of the other, or another program listens at \
                 its url",
            ),
            Self::Cloned => (
                Kind::DuplicatePid,
                "is cloned: two processes run with its pid, so stop one of them",
            ),
            Self::ForeignCluster => (
                Kind::ForeignCluster,
                "runs with the data directory of another cluster: stop it, or start it with the right directory",
            ),
            Self::LostData => (
                Kind::LostData,
                "has lost its data, and rejoins once the other voters have a leader",
            ),
            Self::NotListed => {
                (Kind::NotListed, "connects, but is not listed: add it to the cluster, or stop it")
            }
        };
        (kind, predicate.to_owned())
    }
}
