//! Reads the few fields of certificates and keys that rustls does not expose. Nothing here verifies
//! a certificate: that is the job of the clients.

use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id};
use x509_cert::certificate::{CertificateInner, Raw, Version};
use x509_cert::der::asn1::{AnyRef, UintRef};
use x509_cert::der::{self, DateTime, Decode, Encode};

/// The elliptic curves that occur in practice, but that `ring` cannot sign with. They are listed so
/// that an error message can name them.
const UNSUPPORTED_CURVES: [(AlgorithmIdentifier, &str); 3] =
    [(alg_id::ECDSA_P521, "P-521"), (alg_id::ECDSA_P256K1, "secp256k1"), (alg_id::ED448, "Ed448")];

const SUPPORTED_RSA_BITS: [usize; 3] = [2_048, 3_072, 4_096];

/// Some fields of a certificate (RFC 5280, §4.1).
pub(super) struct CertificateFields {
    pub is_version_1: bool,
    pub not_before: DateTime,
    pub not_after: DateTime,
    /// The `SubjectPublicKeyInfo` in DER.
    pub public_key: Vec<u8>,
}

impl CertificateFields {
    pub(super) fn parse(certificate: &[u8]) -> der::Result<Self> {
        // The profile `Raw` accepts certificates that bend the rules of RFC 5280, as clients do.
        let certificate = CertificateInner::<Raw>::from_der(certificate)?;
        let fields = certificate.tbs_certificate();
        Ok(Self {
            is_version_1: fields.version() == Version::V1,
            not_before: fields.validity().not_before.to_date_time(),
            not_after: fields.validity().not_after.to_date_time(),
            public_key: fields.subject_public_key_info().to_der()?,
        })
    }
}

/// Returns a description for an error message, such as `an RSA key with 1024 bits`, if the key's
/// size or curve is known to be unsupported.
pub(super) fn unsupported_kind(key: &PrivateKeyDer<'_>) -> Option<String> {
    let fields = Vec::<AnyRef<'_>>::from_der(key.secret_der()).ok()?;
    match (key, &fields[..]) {
        // RFC 8017, appendix A.1.2
        (PrivateKeyDer::Pkcs1(_), [_version, modulus, ..]) => unsupported_size(*modulus),
        // RFC 5915, §3
        (PrivateKeyDer::Sec1(_), [_version, _secret, curve, ..]) => unsupported_curve(*curve),
        // RFC 5208, §5
        (PrivateKeyDer::Pkcs8(_), [_version, algorithm, inner, ..]) => {
            if algorithm.value() != alg_id::RSA_ENCRYPTION.as_ref() {
                return unsupported_curve(*algorithm);
            }
            unsupported_kind(&PrivateKeyDer::Pkcs1(inner.value().into()))
        }
        _ => None,
    }
}

fn unsupported_size(modulus: AnyRef<'_>) -> Option<String> {
    let bits = 8 * modulus.decode_as::<UintRef<'_>>().ok()?.as_bytes().len();
    (!SUPPORTED_RSA_BITS.contains(&bits)).then(|| format!("an RSA key with {bits} bits"))
}

/// Returns a description of the key if `identifier` names an unsupported curve. `identifier` is
/// either a whole algorithm identifier (PKCS #8) or only the identifier of the curve (SEC 1). An
/// algorithm identifier ends with its curve, so comparing suffixes handles both cases.
fn unsupported_curve(identifier: AnyRef<'_>) -> Option<String> {
    let mut curves = UNSUPPORTED_CURVES.iter();
    let (_, name) = curves.find(|(known, _)| known.ends_with(identifier.value()))?;
    Some(format!("a key on the curve {name}"))
}
