//! Explains why the client refused the certificate of a server.

use rustls::CertificateError;

/// Returns what is wrong with the certificate and how to correct it, or `None` if the error has
/// another cause.
pub(super) fn explain_refusal(error: &ureq::Error) -> Option<String> {
    let cause = match error {
        ureq::Error::Rustls(cause) => cause,
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let rustls::Error::InvalidCertificate(cause) = cause else { return None };
    let explanation = match cause {
        // `BadSignature` needs the same advice as an unknown issuer. It occurs if the certificate's
        // issuer has the same name as a trusted authority, but a different key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority that this client trusts has signed it; pass the certificate of its issuer to \
             `Builder::root_certificate`, or the certificate itself if it is self-signed"
        }
        // rustls has no variant for this error of its certificate verifier, so recognize the error
        // by its `Debug` text.
        CertificateError::Other(cause) if format!("{cause:?}").contains("CaUsedAsEndEntity") => {
            "it is marked as a certificate authority, which `openssl req -x509` does by default; issue it again with \
             `-addext basicConstraints=CA:FALSE`"
        }
        // rustls has readable messages for the other usual causes, such as a wrong name or an
        // expired certificate.
        _ => return Some(format!("the server's certificate is refused: {cause}")),
    };
    Some(format!("the server's certificate is refused: {explanation}"))
}
