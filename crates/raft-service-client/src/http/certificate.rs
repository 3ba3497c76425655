//! Explains why the client refused the certificate of a server.

use rustls::CertificateError;

/// Returns what is wrong with the certificate and how to correct it, or `None` if the error has another cause.
pub(super) fn explain_refusal(error: &ureq::Error) -> Option<String> {
    let cause = match error {
        ureq::Error::Rustls(cause) => cause,
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let rustls::Error::InvalidCertificate(cause) = cause else { return None };
    let explanation = match cause {
        // A signature is also bad if the server's certificate names a trusted issuer, but another key has signed it.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority that this client trusts has signed it; pass the certificate of its issuer to \
             `Builder::root_certificate`, or the certificate itself if it is self-signed"
        }
        // rustls passes this error on from its verifier without a variant of its own.
        CertificateError::Other(cause) if format!("{cause:?}").contains("CaUsedAsEndEntity") => {
            "it is marked as a certificate authority, which `openssl req -x509` does by default; issue it again with \
             `-addext basicConstraints=CA:FALSE`"
        }
        // rustls has readable messages for the other usual causes, such as a wrong name or an expired certificate.
        _ => return Some(format!("the server's certificate is refused: {cause}")),
    };
    Some(format!("the server's certificate is refused: {explanation}"))
}
