//! Keys for trials. They follow from a number, so all processes know them. They protect nothing.

use std::env;

use raft_cluster::{Builder, Config, Mailbox, Pid, SecretKey, Server, ServerEntry, StartError};

/// Returns the secret key of a server as text.
pub fn pem(pid: Pid) -> String {
    let base64 = format!("MC4CAQAwBQYDK2VwBCIEIA{:042}", pid.as_u32());
    format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n")
}

/// Returns the secret key of a server.
pub fn secret(pid: Pid) -> SecretKey {
    pem(pid).parse().unwrap()
}

/// Returns a configuration with the same urls, in which each server has its public key.
pub fn with_keys(config: &Config) -> Config {
    let mut builder = Config::builder();
    for &pid in config.pids() {
        let entry = ServerEntry::new(pid, config.url(pid).unwrap());
        builder = builder.entry(entry.public_key(secret(pid).public_key()));
    }
    builder.build().unwrap()
}

/// Starts a server without an idle timeout. It has keys if the environment variable `LAB_KEYS` is set.
pub fn start(
    config: &Config,
    pid: Pid,
    options: impl FnOnce(Builder<'_>) -> Builder<'_>,
) -> Result<(Mailbox, Server), StartError> {
    let keyed = env::var_os("LAB_KEYS").map(|_| with_keys(config));
    let builder = match &keyed {
        Some(keyed) => Server::builder(keyed, pid).secret_key(secret(pid)),
        None => Server::builder(config, pid),
    };
    options(builder.idle_timeout(None)).start()
}
