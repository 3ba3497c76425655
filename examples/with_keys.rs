//! Encryption and authentication: `cargo run --example with_keys`.
//!
//! Each server has a secret key, and the configuration lists the public keys. All traffic is
//! encrypted, and servers without a listed key are rejected. This needs the feature `tls`.

use std::error::Error;
use std::time::Duration;

use raft_cluster::{Config, ConfigError, Envelope, Event, Pid, PublicKey, SecretKey, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    // In production, `node keygen` writes each secret key to a file on the host of its server, and
    // `SecretKey::load` reads it. Only the public keys leave the host.
    let key_one = SecretKey::generate()?;
    let key_two = SecretKey::generate()?;
    let folder = tempfile::tempdir()?;
    let path = folder.path().display().to_string();
    let config = config(&path, key_one.public_key(), key_two.public_key())?;

    let start = |config, pid, key: &SecretKey| {
        // The short linger time lets the intruder give up soon.
        Server::builder(config, pid).secret_key(key.clone()).linger(Duration::from_secs(1)).start()
    };
    // A server does not start with the secret key of another server.
    if let Err(error) = start(&config, TWO, &key_one) {
        println!("server 2 does not start: {error}");
    }

    let (one, server_one) = start(&config, ONE, &key_one)?;
    // An intruder poses as server 2. The intruder's own configuration lists its key for server 2.
    let intruder_key = SecretKey::generate()?;
    let intruder_config = self::config(&path, key_one.public_key(), intruder_key.public_key())?;
    let (intruder, intruder_server) = start(&intruder_config, TWO, &intruder_key)?;
    intruder.outbox.send(Envelope::to(ONE, "let me in"))?;
    // Server 1 rejects the connection, and reports an event.
    let rejected = server_one.events().iter().find(|it| matches!(it, Event::Rejected { .. }));
    if let Some(Event::Rejected { reason, .. }) = rejected {
        println!("rejected: {reason}");
    }
    if let Err(error) = intruder_server.shutdown() {
        println!("the intruder gives up: {error}");
    }

    // Server 1 accepts the real server 2. An attacker can neither read nor change its messages.
    let (two, server_two) = start(&config, TWO, &key_two)?;
    two.outbox.send(Envelope::to(ONE, "it is me"))?;
    let envelope = one.inbox.recv()?;
    println!("server {} says: {}", envelope.from, String::from_utf8_lossy(&envelope.msg));
    server_one.shutdown()?;
    server_two.shutdown()?;
    Ok(())
}

/// Returns a configuration with the public keys of both servers.
fn config(path: &str, one: PublicKey, two: PublicKey) -> Result<Config, ConfigError> {
    format!(
        r#"{{"object": {{"total": 2, "Servers": [
            {{"mypid": 1, "url": "ipc://{path}/one", "public_key": "{one}"}},
            {{"mypid": 2, "url": "ipc://{path}/two", "public_key": "{two}"}}]}}}}"#
    )
    .parse()
}
