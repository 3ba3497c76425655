//! Refuses to run a server without keys if other machines can reach its port for peers.

use std::net::SocketAddr;

use raft_cluster::{Config, Pid};

/// Other machines can reach the port for peers, and the cluster has no keys.
#[derive(Debug, thiserror::Error)]
#[error(
    "other machines can reach {address}, and could read and change the whole state there, because the servers have \
     no keys; create keys with `raftctl keygen --all` and pass --secret-key, or pass --insecure-peers if only the \
     servers can reach that address"
)]
pub struct MissingKeys {
    address: String,
}

/// Checks that the cluster has keys, unless only this machine can reach the server `pid`.
///
/// # Errors
///
/// If there are no keys, and the `url` or the `listen` of this server is beyond loopback.
pub(super) fn require_keys(config: &Config, pid: Pid) -> Result<(), MissingKeys> {
    if config.public_key(pid).is_some() {
        return Ok(());
    }
    if let Some(url) = config.url(pid).filter(|url| !is_local_url(url)) {
        return Err(MissingKeys { address: url.to_owned() });
    }
    if let Some(listen) = config.listen(pid).filter(|listen| !is_loopback(*listen)) {
        return Err(MissingKeys { address: listen.to_string() });
    }
    Ok(())
}

/// Returns whether only this machine can reach a server at `url`. No DNS lookup is needed, because
/// a server whose url has any host name other than `localhost` listens on all addresses, wherever
/// that name points.
fn is_local_url(url: &str) -> bool {
    match url.strip_prefix("tcp://") {
        Some(address) => {
            address.starts_with("localhost:") || address.parse().is_ok_and(is_loopback)
        }
        None => url.starts_with("ipc://"),
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use raft_cluster::ServerEntry;

    use super::*;

    const PID: Pid = Pid::new(1);

    fn is_allowed(server: ServerEntry) -> bool {
        require_keys(&Config::builder().entry(server).build().unwrap(), PID).is_ok()
    }

    #[test]
    fn only_a_local_url_needs_no_keys() {
        for url in ["127.0.0.1:4001", "127.1.2.3:4001", "[::1]:4001", "LocalHost:4001", "ipc:///a"]
        {
            assert!(is_allowed(ServerEntry::new(PID, url)), "{url}");
        }
        for url in ["10.0.0.1:4001", "[fe80::1%eth0]:4001", "db-1:4001", "localhost.test:4001"] {
            assert!(!is_allowed(ServerEntry::new(PID, url)), "{url}");
        }
    }

    #[test]
    fn both_the_url_and_listen_must_be_local() {
        assert!(is_allowed(ServerEntry::new(PID, "localhost:4001").listen("127.0.0.2:4001")));
        assert!(!is_allowed(ServerEntry::new(PID, "localhost:4001").listen("0.0.0.0:4001")));
        // A proxy at this url would forward connections from any machine.
        assert!(!is_allowed(ServerEntry::new(PID, "db-1:4001").listen("127.0.0.1:4001")));
    }

    #[test]
    fn keys_allow_any_url() {
        let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        assert!(is_allowed(ServerEntry::new(PID, "db-1:4001").public_key(key.parse().unwrap())));
    }
}
