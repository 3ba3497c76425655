//! The errors of starting a server.

use std::io;
use std::time::Duration;

use thiserror::Error;

use crate::config::listen;
use crate::endpoint::{Endpoint, Host};
use crate::id::{Pid, list};
use crate::key::PublicKey;

/// Why a server did not start.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration does not list the pid.
    #[error(
        "server {pid} is not listed in the configuration, which lists {}; start one of those, or \
         add this server to the configuration",
        list(.listed)
    )]
    // This variant cannot be `non_exhaustive`, because the crate `raft-replica` constructs it.
    NotListed {
        /// The pid that is missing.
        pid: Pid,
        /// The pids in the configuration.
        listed: Vec<Pid>,
    },
    /// The address of [`Builder::listen`](crate::Builder::listen) is invalid.
    #[error("cannot listen on {listen:?}: it must be {}", listen::WANTED)]
    #[non_exhaustive]
    InvalidListen {
        /// The invalid address that was passed to `Builder::listen`.
        listen: String,
    },
    /// The server cannot listen.
    #[error("cannot listen on {url}{advice}")]
    #[non_exhaustive]
    Bind {
        /// Where the server tried to [listen](crate::Config::listen). `tcp://*:PORT` stands for all
        /// addresses of the machine.
        url: String,
        #[doc(hidden)]
        advice: &'static str,
        /// The error that the operating system has reported.
        source: io::Error,
    },
    /// The heartbeat is shorter than 1 ms, or longer than a third of the peer timeout.
    #[error(
        "the heartbeat of {heartbeat:?} is out of range: it must be at least 1 ms, and at most a \
         third of the peer timeout of {peer_timeout:?}"
    )]
    #[non_exhaustive]
    Heartbeat {
        /// The [heartbeat](crate::Builder::heartbeat) that was set.
        heartbeat: Duration,
        /// The [peer timeout](crate::Builder::peer_timeout).
        peer_timeout: Duration,
    },
    /// The limit for messages exceeds what the protocol can carry.
    #[error("the limit of {bytes} bytes for messages is too large: the maximum is {most} bytes")]
    #[non_exhaustive]
    MaxMessage {
        /// The [limit](crate::Builder::max_message) that was set, in bytes.
        bytes: usize,
        /// The largest possible limit, in bytes.
        most: usize,
    },
    /// The capacity of the outbox or inbox exceeds 1,048,576 envelopes.
    #[error(
        "the capacity of {envelopes} envelopes for an outbox or inbox is too large: the maximum is \
         {most}"
    )]
    #[non_exhaustive]
    Capacity {
        /// The capacity that was set, in envelopes.
        envelopes: usize,
        /// The largest possible capacity, in envelopes.
        most: usize,
    },
    /// The configuration lists public keys, but the server got no [secret
    /// key](crate::Builder::secret_key).
    #[error(
        "server {pid} needs the secret key that belongs to its public key in the configuration"
    )]
    #[non_exhaustive]
    NoSecretKey {
        /// The pid of the server that did not start.
        pid: Pid,
    },
    /// The server got a secret key, but the configuration lists no public keys.
    #[error(
        "server {pid} has a secret key, but the configuration has no public keys: add the public \
         key of every server, or start without a key and without encryption"
    )]
    #[non_exhaustive]
    NoPublicKeys {
        /// The pid of the server that did not start.
        pid: Pid,
    },
    /// The secret key belongs to another server, or is no longer listed.
    #[error(
        "the secret key does not match the public key of server {pid} in the configuration: it \
         belongs to public key {actual}{}; use the key file of server {pid}",
        listed_for(.owner)
    )]
    #[non_exhaustive]
    WrongSecretKey {
        /// The pid of the server that did not start.
        pid: Pid,
        /// The public key that belongs to the secret key.
        actual: PublicKey,
        /// The server that is listed with this public key in the configuration, if any.
        owner: Option<Pid>,
    },
    /// The configuration lists keys, but the library was built without the feature `tls`.
    #[error("the configuration has keys, which need the feature `tls`: build this program with it")]
    NoTls,
    /// The configuration lists no keys, but the library was built without the feature `zmq`.
    #[error(
        "the configuration lists no keys, and a cluster without keys needs the feature `zmq`: give \
         every server a key, or build this program with that feature"
    )]
    NoZmq,
    /// The cluster runs without TLS and so needs libzmq, but the bundled libzmq would crash. It was
    /// compiled with AVX, but without the flags that align its memory.
    #[error(
        "the bundled libzmq would crash, because the C++ compiler was allowed to use AVX: add \
         `-DHAVE_POSIX_MEMALIGN -DZMQ_CACHELINE_SIZE=64` to the variable CXXFLAGS and build again, \
         or give every server a key"
    )]
    MisalignedLibzmq,
    /// The system could not provide the sockets or threads for the server.
    #[error("cannot create the sockets or threads of the server")]
    #[non_exhaustive]
    System {
        /// The error that the operating system has reported.
        source: io::Error,
    },
}

/// Returns the part of the `WrongSecretKey` message that names the server to which the key belongs.
/// Returns an empty string if that server is unknown.
///
/// The message must not claim that no server owns the key, because the configuration may be
/// incomplete. For example, our Raft layer starts each server with a configuration that lists no
/// peers.
fn listed_for(owner: &Option<Pid>) -> String {
    match owner {
        Some(owner) => format!(", which is listed for server {owner}"),
        None => String::new(),
    }
}

impl StartError {
    pub(super) fn bind(endpoint: &Endpoint, source: io::Error) -> Self {
        Self::Bind { url: endpoint.to_string(), advice: advice(endpoint, &source), source }
    }
}

fn advice(endpoint: &Endpoint, error: &io::Error) -> &'static str {
    match (error.kind(), endpoint) {
        (io::ErrorKind::AddrInUse, Endpoint::Tcp { host: Host::All, .. }) => {
            " (another program uses this port at one of the addresses of this machine, and a server \
             whose url has a host name needs all of them: stop that program, or give each server \
             its own address with the field `listen`)"
        }
        (io::ErrorKind::AddrInUse, _) => {
            " (another program uses this address: stop that program, or change the server's url in \
             the configuration of every server)"
        }
        (io::ErrorKind::AddrNotAvailable, _) => {
            " (this machine does not have this address: start the server on the right machine, or \
             correct the url; in a container or behind NAT, set the field `listen` to \
             `0.0.0.0:PORT`)"
        }
        (io::ErrorKind::PermissionDenied, Endpoint::Tcp { port: ..1024, .. }) => {
            " (a port below 1024 needs the capability CAP_NET_BIND_SERVICE: use a higher one)"
        }
        (io::ErrorKind::PermissionDenied, Endpoint::Tcp { .. }) => {
            " (a sandbox or a security policy, such as Landlock or SELinux, may forbid it)"
        }
        (io::ErrorKind::PermissionDenied, Endpoint::Ipc { .. }) => {
            " (this user must be allowed to write to the socket, its `.lock` file and their folder: \
             if another user has left those files, as `sudo` does, delete both once that user's \
             server has ended)"
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_low_port_is_blamed_for_a_missing_permission() {
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        assert!(
            advice(&Endpoint::Tcp { host: Host::All, port: 443 }, &denied).contains("below 1024")
        );
        assert!(advice(&Endpoint::parse("tcp://[::1]:4001"), &denied).contains("sandbox"));
    }
}
