//! Generates and parses secret keys.

use std::io;
use std::sync::Arc;

use base64ct::{Base64, Encoding};
use rustls::crypto::ring;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::{KeyError, PublicKey};

/// The bytes before an Ed25519 key in PKCS#8 (RFC 8410, §7). We build the encoding by hand because
/// `ring` generates only version 2 of this format, which OpenSSL 3.0 cannot read.
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The length of a secret key in bytes. Any 32 random bytes are a valid key (RFC 8032, §5.1.5).
const BYTES: usize = 32;

/// A secret key and its public key.
pub(super) struct KeyPair {
    pem: Zeroizing<Vec<u8>>,
    certified: Arc<CertifiedKey>,
    public: PublicKey,
}

impl KeyPair {
    pub(super) fn generate() -> io::Result<Self> {
        let mut der = Zeroizing::new([PKCS8_PREFIX, &[0; BYTES]].concat());
        getrandom::fill(&mut der[PKCS8_PREFIX.len()..])?;
        let base64 = Zeroizing::new(Base64::encode_string(&der));
        let lines = ["-----BEGIN PRIVATE KEY-----", &base64, "-----END PRIVATE KEY-----\n"];
        Self::from_pem(Zeroizing::new(lines.join("\n")).as_bytes()).map_err(io::Error::other)
    }

    /// Parses a secret key in PKCS#8 PEM. The errors of the underlying parsers are discarded,
    /// because they may quote the secret text.
    pub(super) fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let pem = trim_lines(pem);
        if pem.trim_ascii().is_empty() {
            return Err(KeyError::Empty);
        }
        let der = PrivatePkcs8KeyDer::from_pem_slice(&pem);
        let der = Zeroizing::new(der.map_err(|_| KeyError::NotPkcs8)?);
        let signer = ring::sign::any_eddsa_type(&der).map_err(|_| KeyError::NotPkcs8)?;
        let spki = signer.public_key().ok_or(KeyError::NotPkcs8)?.to_vec();
        let public = PublicKey::from_spki(&spki).ok_or(KeyError::NotPkcs8)?;
        // A raw public key takes the place of the certificate (RFC 7250).
        let certified = Arc::new(CertifiedKey::new(vec![spki.into()], signer));
        Ok(Self { pem, certified, public })
    }

    pub(super) fn pem(&self) -> &[u8] {
        &self.pem
    }

    pub(super) fn public_key(&self) -> PublicKey {
        self.public
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }
}

/// Removes a leading byte order mark and the surrounding white space from each line. The PEM parser
/// does not recognize a `-----BEGIN` line that starts with a byte order mark or ends with a tab.
/// Any line can start with such a mark if files were concatenated.
fn trim_lines(pem: &[u8]) -> Zeroizing<Vec<u8>> {
    let lines = pem.split(|&byte| byte == b'\n');
    let lines: Vec<&[u8]> =
        lines.map(|line| line.trim_prefix("\u{feff}".as_bytes()).trim_ascii()).collect();
    Zeroizing::new(lines.join(&b'\n'))
}
