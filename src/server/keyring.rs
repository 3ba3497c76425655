//! Collects the keys that a server needs.

use std::collections::BTreeMap;

use crate::config::Config;
use crate::id::Pid;
use crate::key::{Keyring, SecretKey};
use crate::server::StartError;

/// Returns the server's secret key and the public keys of its peers, or `None` if the cluster has
/// no keys.
pub(super) fn gather(
    config: &Config,
    pid: Pid,
    secret: Option<&SecretKey>,
) -> Result<Option<Keyring>, StartError> {
    let (secret, listed) = match (secret, config.public_keys(pid)) {
        (None, []) => return Ok(None),
        _ if !cfg!(feature = "tls") => return Err(StartError::NoTls),
        (None, _) => return Err(StartError::NoSecretKey { pid }),
        (Some(_), []) => return Err(StartError::NoPublicKeys { pid }),
        (Some(secret), listed) => (secret.clone(), listed),
    };
    let keys = config.pids().iter().map(|pid| (*pid, config.public_keys(*pid).to_vec()));
    let mut peers: BTreeMap<_, _> = keys.collect();
    let actual = secret.public_key();
    if !listed.contains(&actual) {
        let owner = peers.iter().find(|(_, keys)| keys.contains(&actual)).map(|(pid, _)| *pid);
        return Err(StartError::WrongSecretKey { pid, actual, owner });
    }
    peers.remove(&pid);
    Ok(Some(Keyring { secret, peers }))
}
