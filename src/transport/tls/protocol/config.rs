//! Configures rustls: TLS 1.3, pinned raw public keys on both sides, and no resumption.
//!
//! Resumption is disabled because a resumed session would skip the verification of the keys.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::{self, cipher_suite, kx_group};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

use crate::id::Pid;
use crate::key::{Keyring, PublicKey};

/// The error for a key that is not in the keyring. rustls reports it to the other side as the alert
/// `access_denied`.
pub(super) const UNLISTED_KEY: Error =
    Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

/// The error for an outgoing connection that has reached the wrong server: the key that the other
/// side presents belongs to this cluster, but not to the intended peer.
pub(super) const OTHER_SERVER: Error = Error::InvalidCertificate(CertificateError::NotValidForName);

/// The cryptographic algorithms that connections use. They are chosen here, so that they do not
/// depend on which rustls provider the application has installed as its default.
#[expect(
    deprecated,
    reason = "`ring` builds quickly. docs/security.md says that it is not post-quantum"
)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    // Every TLS 1.3 implementation must support this cipher suite (RFC 8446, §9.1). Its 128-bit
    // security level matches that of the Ed25519 keys.
    let cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    // Offer only one key exchange group. If there were several, an attacker could pick the one that
    // costs this server the most CPU time.
    let kx_groups = vec![kx_group::X25519];
    Arc::new(CryptoProvider { cipher_suites, kx_groups, ..ring::default_provider() })
});

/// Returns the configuration for a connection to this peer.
pub(super) fn client(keys: &Arc<Keyring>, peer: Pid) -> Result<ClientConfig, Error> {
    let own = AlwaysResolvesClientRawPublicKeys::new(keys.secret.certified());
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OnePeerVerifier {
            keys: Arc::clone(keys),
            peer,
        }))
        .with_client_cert_resolver(Arc::new(own));
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns the configuration for a connection from any peer.
pub(super) fn server(keys: &Arc<Keyring>) -> Result<ServerConfig, Error> {
    let own = AlwaysResolvesServerRawPublicKeys::new(keys.secret.certified());
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(AnyPeerVerifier(Arc::clone(keys))))
        .with_cert_resolver(Arc::new(own));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Implements the methods that rustls's client and server verifier traits have in common. These
/// methods check that the other side holds the secret key for the public key that it presented.
macro_rules! verify_ed25519_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key[..].into(), signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

/// The verifier for outgoing connections. It accepts only a key that belongs to `peer`.
#[derive(Debug)]
struct OnePeerVerifier {
    keys: Arc<Keyring>,
    peer: Pid,
}

impl ServerCertVerifier for OnePeerVerifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_own = PublicKey::from_spki(key) == Some(self.keys.secret.public_key());
        match owner(&self.keys, key) {
            Some(owner) if owner == self.peer => Ok(ServerCertVerified::assertion()),
            None if !is_own => Err(UNLISTED_KEY),
            _ => Err(OTHER_SERVER),
        }
    }

    verify_ed25519_signatures!();
}

/// The verifier for incoming connections. It accepts the key of any peer in the keyring.
#[derive(Debug)]
struct AnyPeerVerifier(Arc<Keyring>);

impl ClientCertVerifier for AnyPeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        owner(&self.0, key).map(|_| ClientCertVerified::assertion()).ok_or(UNLISTED_KEY)
    }

    verify_ed25519_signatures!();
}

fn owner(keys: &Keyring, spki: &[u8]) -> Option<Pid> {
    keys.owner(PublicKey::from_spki(spki)?)
}
