//! The command line of a server, and the settings that follow from it.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_replica::Pid;
use raft_replica::backup::Rehearsal;
use raft_replica::options::{Addresses, ReplicaSettings, ServerOptions, ServerSettings};
use rustls::pki_types::UnixTime;

use crate::api::{Access, Tokens};
use crate::error::{Context, Error};
use crate::listener::Certificate;

/// The options of one server. A program that uses [`Server`](crate::Server) flattens them into its
/// own parser.
///
/// In addition to the fields below, the options include `--pid`, `--config`, `--join-only`,
/// `--secret-key` and `--insecure-peers`.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
#[group(id = Options::GROUP, args = Options::MEMBERS)]
#[non_exhaustive]
pub struct Options {
    #[command(flatten)]
    server: ServerOptions,
    /// The certificate chain for HTTPS, in PEM. A renewed file is used without a restart
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of the certificate, in PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The bearer tokens of the clients, one per line. Changes need no restart
    ///
    /// `TOKEN read` allows only queries and metrics. `TOKEN name=NAME` names the caller.
    #[arg(long, value_name = "FILE")]
    pub tokens: Option<PathBuf>,
    /// Allow a client address that other machines can reach, even without TLS and tokens
    #[arg(long)]
    pub insecure: bool,
    /// For how long the server keeps serving after SIGTERM, while `/ready` fails
    ///
    /// This gives load balancers time to stop sending requests. SIGINT stops the server without
    /// that delay.
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    pub drain: u16,
}

/// Everything that a server needs in order to start. By the time this value exists, the files have
/// been read, the options have been validated, and the HTTP ports have been bound.
pub(crate) struct Settings {
    pub replica: ReplicaSettings,
    pub http: HttpSettings,
    /// Set if the server was started with `--local --from`, and therefore runs on a temporary copy
    /// of a backup.
    pub rehearsal: Option<Rehearsal>,
}

pub(crate) struct HttpSettings {
    pub socket: TcpListener,
    pub monitoring_socket: Option<TcpListener>,
    pub certificate: Option<Certificate>,
    pub access: Access,
    pub drain: Duration,
}

/// The addresses and the credentials for clients. They have been checked, but no port is bound yet.
struct Endpoints {
    address: SocketAddr,
    monitoring_address: Option<SocketAddr>,
    certificate: Option<Certificate>,
    access: Access,
}

impl Options {
    /// The id of the clap argument group that contains these options. By default, clap names a
    /// group after its struct, which would cause a clash if the user's program also had a struct
    /// called `Options`.
    pub(crate) const GROUP: &str = "raft-service";

    /// The ids of the arguments in `GROUP`. They must be listed by hand, because clap does not fill
    /// the group of a struct that flattens another struct.
    const MEMBERS: [&str; 10] = [
        "pid",
        "config",
        "join_only",
        "secret_key",
        "insecure_peers",
        "tls_cert",
        "tls_key",
        "tokens",
        "insecure",
        "drain",
    ];

    /// Returns the server to run, from `--pid`.
    pub fn pid(&self) -> Pid {
        self.server.pid
    }

    /// Returns the path of the configuration, from `--config`.
    pub fn config(&self) -> &Path {
        &self.server.config
    }

    pub(crate) fn settings(&self) -> Result<Settings, Error> {
        let (replica, endpoints) = self.load()?;
        let Endpoints { address, monitoring_address, certificate, access } = endpoints;
        let socket = listen(address)?;
        // Unlike the client address, the monitoring address may be reachable from other machines
        // without TLS and tokens. Health checks need to reach it, and its routes can neither read
        // nor change the replicated state.
        let monitoring_socket = monitoring_address.map(listen).transpose()?;
        let drain = Duration::from_secs(self.drain.into());
        let http = HttpSettings { socket, monitoring_socket, certificate, access, drain };
        Ok(Settings { replica, http, rehearsal: None })
    }

    /// Fails if a start or a reload would refuse one of the files. Binds no port, and does not open
    /// the data directory.
    pub(crate) fn check_files(&self) -> Result<(), Error> {
        let (_, endpoints) = self.load()?;
        let Some(certificate) = endpoints.certificate else { return Ok(()) };
        // A start accepts an expired certificate, but a running server would keep its valid one.
        certificate.0.current().check_validity(UnixTime::now())
    }

    fn load(&self) -> Result<(ReplicaSettings, Endpoints), Error> {
        let pid = self.pid();
        let ServerSettings { replica, addresses, other_fields } =
            self.server.load().context(format_args!("cannot start server {pid}"))?;
        // An unknown field in the server's `info` causes only a warning, because the user's program
        // may keep its own settings there.
        for field in other_fields {
            if field != "public_url" {
                tracing::warn!(
                    "raft-service ignores the field `{field}` in the `info` of server {pid}"
                );
            }
        }
        Ok((replica, self.endpoints(&addresses)?))
    }

    fn endpoints(&self, addresses: &Addresses) -> Result<Endpoints, Error> {
        let address = resolve(&addresses.clients)?;
        let certificate = match (&self.tls_cert, &self.tls_key) {
            (Some(chain), Some(key)) => Some(Certificate::load(chain, key)?),
            (None, None) => None,
            _ => return Err(Error::new("--tls-cert and --tls-key need each other")),
        };
        let is_loopback = address.ip().to_canonical().is_loopback();
        let is_protected = certificate.is_some() && self.tokens.is_some();
        if !is_loopback && !is_protected && !self.insecure {
            return Err(Error::new(format!(
                "other machines can reach {address}, so the server needs --tls-cert, --tls-key and --tokens; \
                 if something else protects that address, pass --insecure"
            )));
        }
        let access = match &self.tokens {
            Some(file) => Access::Tokens(Tokens::load(file)?),
            None if is_loopback => Access::Loopback,
            None => Access::Anyone,
        };
        let monitoring_address = addresses.metrics.as_deref().map(resolve).transpose()?;
        Ok(Endpoints { address, monitoring_address, certificate, access })
    }
}

fn listen(address: SocketAddr) -> Result<TcpListener, Error> {
    TcpListener::bind(address).context(format_args!("cannot listen at {address}"))
}

fn resolve(address: &str) -> Result<SocketAddr, Error> {
    let failed = format!("`{address}` is not an address such as 127.0.0.1:8081");
    let mut addresses = address.to_socket_addrs().context(&failed)?;
    addresses.next().ok_or_else(|| Error::new(failed))
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Args, Command};

    use super::*;

    /// `--local` would silently ignore an option that is not a member.
    #[test]
    fn every_option_is_a_member_of_the_group() {
        let command = Options::augment_args(Command::new("program"));
        let ids: Vec<_> = command.get_arguments().map(Arg::get_id).map(clap::Id::as_str).collect();
        assert_eq!(ids, Options::MEMBERS);
    }
}
