//! The certificate for HTTPS, which may be renewed while the server runs.

mod pem;
mod x509;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_shared::process::{Reloadable, Source};
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};

use self::x509::CertificateFields;
use crate::error::{Context, Error};

/// The certificate that is in use. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Certificate(pub Arc<Reloadable<CertificateFiles>>);

pub(crate) struct CertificateFiles {
    chain: PathBuf,
    key: PathBuf,
}

/// A certificate chain, together with the private key of its first certificate.
pub(crate) struct Chain {
    certified: Arc<CertifiedKey>,
    /// The fields of each certificate, in the order of the file.
    fields: Vec<CertificateFields>,
}

impl Certificate {
    /// Loads the certificate chain and its private key.
    ///
    /// A certificate that is expired or not yet valid is accepted. All servers share the same
    /// certificate, so rejecting it would prevent the whole cluster from starting. A wrong clock
    /// would also prevent a server from starting.
    pub(crate) fn load(chain: &Path, key: &Path) -> Result<Self, Error> {
        let files = CertificateFiles { chain: chain.to_owned(), key: key.to_owned() };
        Reloadable::load(files).map(Self)
    }

    pub(super) fn server_config(self) -> Result<Arc<ServerConfig>, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
        let builder = builder.with_safe_default_protocol_versions().context("cannot set up TLS")?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(self));
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Ok(Arc::new(config))
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().certified))
    }
}

impl Source for CertificateFiles {
    type Value = Chain;
    type Error = Error;

    fn load(&self) -> Result<Chain, Error> {
        let bad_chain = format!("cannot use the certificate in {}", self.chain.display());
        let bad_key = format!("cannot use the private key in {}", self.key.display());
        let certificates = pem::read_chain(&self.chain).context(&bad_chain)?;
        let fields = parse_chain(&certificates).context(&bad_chain)?;
        let key = pem::read_key(&self.key).and_then(|key| signing_key(&key)).context(&bad_key)?;
        self.check_pair(&fields, key.as_ref()).context(&bad_chain)?;
        Ok(Chain { certified: Arc::new(CertifiedKey::new(certificates, key)), fields })
    }

    fn check_replacement(old: &Chain, new: &Chain) -> Result<(), Error> {
        old.check_successor(new, UnixTime::now())
    }
}

impl CertificateFiles {
    fn check_pair(&self, chain: &[CertificateFields], key: &dyn SigningKey) -> Result<(), Error> {
        let public_key = key.public_key();
        let has_key =
            |fields: &CertificateFields| public_key.as_deref() == Some(&fields.public_key[..]);
        let key_file = self.key.display();
        match chain.iter().position(has_key) {
            Some(0) if chain[0].is_version_1 => Err(Error::new(
                "it has X.509 version 1, which cannot list the names of a server; issue it again with a subjectAltName",
            )),
            Some(0) => Ok(()),
            Some(position) => Err(Error::new(format!(
                "the key in {key_file} belongs to certificate {} of the chain; put the server's own certificate \
                 first, followed by its issuers",
                position + 1
            ))),
            None => Err(Error::new(format!("it does not match the key in {key_file}"))),
        }
    }
}

impl fmt::Display for CertificateFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate in {}", self.chain.display())
    }
}

impl Chain {
    /// Returns the earliest expiry time of any certificate in the chain, in seconds since 1970.
    pub(crate) fn expiry_seconds(&self) -> u64 {
        let ends = self.fields.iter().map(|fields| fields.not_after.unix_duration().as_secs());
        ends.min().unwrap_or(u64::MAX)
    }

    /// Fails if a certificate of the chain is expired, or is not valid yet.
    pub(crate) fn check_validity(&self, now: UnixTime) -> Result<(), Error> {
        for (number, CertificateFields { not_before, not_after, .. }) in (1..).zip(&self.fields) {
            if now.as_secs() < not_before.unix_duration().as_secs() {
                let message =
                    format!("certificate {number} of the chain is not valid until {not_before}");
                return Err(Error::new(message));
            }
            if now.as_secs() > not_after.unix_duration().as_secs() {
                let message = format!("certificate {number} of the chain expired at {not_after}");
                return Err(Error::new(message));
            }
        }
        Ok(())
    }

    /// Checks whether `new` may replace this chain. A chain that is currently valid must not be
    /// replaced by one that is expired or not yet valid. If this chain is itself invalid, clients
    /// reject it anyway, so any replacement is accepted, just as any chain is accepted at startup.
    fn check_successor(&self, new: &Self, now: UnixTime) -> Result<(), Error> {
        if self.check_validity(now).is_err() {
            return Ok(());
        }
        new.check_validity(now)
    }
}

/// Compares only the certificates. The keys need no comparison, because each key was checked to
/// match the first certificate of its chain.
impl PartialEq for Chain {
    fn eq(&self, other: &Self) -> bool {
        self.certified.cert == other.certified.cert
    }
}

fn parse_chain(certificates: &[CertificateDer<'_>]) -> Result<Vec<CertificateFields>, Error> {
    let mut chain = Vec::new();
    for (number, certificate) in (1..).zip(certificates) {
        let malformed = format!("certificate {number} of the chain is malformed");
        chain.push(CertificateFields::parse(certificate).context(malformed)?);
    }
    Ok(chain)
}

fn signing_key(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    // Discard the error of rustls, which is the same for every unusable key, and tell the operator
    // what is wrong with this particular key.
    provider().key_provider.load_private_key(key.clone_key()).map_err(|_| {
        let found = x509::unsupported_kind(key);
        let found = found.as_deref().unwrap_or("corrupt, or of an unsupported kind");
        Error::new(format!(
            "it is {found}; use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits"
        ))
    })
}

#[expect(
    deprecated,
    reason = "`ring` builds quickly. docs/security.md says that it is not post-quantum"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

#[cfg(test)]
mod tests;
