//! The certificate for HTTPS, which may be renewed while the server runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use crate::error::{Context, Error};

/// How often the files are read. Notifications would miss the ways in which tools replace links and volumes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Certificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: RwLock<Arc<CertifiedKey>>,
}

impl Certificate {
    pub(crate) fn load(chain_file: &Path, key_file: &Path) -> Result<Self, Error> {
        let current = certify(read_chain(chain_file)?, key_file)?;
        Ok(Self {
            chain_file: chain_file.to_owned(),
            key_file: key_file.to_owned(),
            current: RwLock::new(Arc::new(current)),
        })
    }

    pub(super) fn acceptor(self: Arc<Self>) -> Result<TlsAcceptor, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
        let builder = builder.with_safe_default_protocol_versions().context("cannot set up TLS")?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(self);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Runs forever. A renewal replaces two files, so the old certificate stays until the new one matches its key.
    pub(super) async fn follow_renewals(self: Arc<Self>) {
        let mut last_error = None;
        loop {
            sleep(RELOAD_INTERVAL).await;
            let certificate = Arc::clone(&self);
            let Ok(result) = spawn_blocking(move || certificate.reload()).await else {
                return;
            };
            let error = result.err().map(|error| format!("{error:?}"));
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("the server keeps its old certificate: {error}");
            }
            last_error = error;
        }
    }

    fn reload(&self) -> Result<(), Error> {
        let chain = read_chain(&self.chain_file)?;
        if chain == self.current.read().cert {
            return Ok(());
        }
        let renewed = certify(chain, &self.key_file)?;
        *self.current.write() = Arc::new(renewed);
        tracing::info!("the server uses the renewed certificate in {}", self.chain_file.display());
        Ok(())
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

fn read_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let failed = format!("cannot read a certificate in PEM from {}", file.display());
    let pem = fs::read(file).context(&failed)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = chain.context(&failed)?;
    if chain.is_empty() {
        return Err(Error::new(failed));
    }
    Ok(chain)
}

fn certify(chain: Vec<CertificateDer<'static>>, key_file: &Path) -> Result<CertifiedKey, Error> {
    let name = key_file.display();
    let key = PrivateKeyDer::from_pem_file(key_file)
        .context(format_args!("cannot read a private key in PEM from {name}"))?;
    CertifiedKey::from_der(chain, key, &provider())
        .context(format_args!("the key in {name} does not fit the certificate"))
}

#[expect(
    deprecated,
    reason = "`ring` builds quickly. SECURITY.md says that it is not post-quantum"
)]
fn provider() -> CryptoProvider {
    ring::default_provider()
}
