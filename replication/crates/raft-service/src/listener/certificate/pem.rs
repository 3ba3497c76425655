//! Reads certificates and keys from PEM files. If a file contains something other than expected,
//! the error says what was found.

use std::path::Path;

use raft_shared::text;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::{Context, Error};

/// The size of the largest file.
const MAX_FILE_MEBIBYTES: usize = 1;

/// The first byte of each certificate, key and PKCS #12 archive in DER.
const DER_SEQUENCE: u8 = 0x30;

/// Reads all certificates in the file. Fails if there are none.
pub(super) fn read_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let content = read(file)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&content).collect();
    let chain = chain.map_err(|error| explain(&error))?;
    if !chain.is_empty() {
        return Ok(chain);
    }
    if contains(&content, "PRIVATE KEY-----") {
        return Err(swapped("a private key, but no certificate"));
    }
    if contains(&content, "CERTIFICATE REQUEST-----") {
        return Err(Error::new("the file has only a request for a certificate; have it signed"));
    }
    Err(Error::new("the file has no section `BEGIN CERTIFICATE`"))
}

pub(super) fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let content = read(file)?;
    if contains(&content, "BEGIN ENCRYPTED PRIVATE KEY") || contains(&content, "4,ENCRYPTED") {
        return Err(Error::new("it is encrypted; remove its passphrase with `openssl pkey`"));
    }
    PrivateKeyDer::from_pem_slice(&content).map_err(|error| match error {
        pem::Error::NoItemsFound if contains(&content, "BEGIN CERTIFICATE-----") => {
            swapped("a certificate, but no private key")
        }
        pem::Error::NoItemsFound => Error::new("the file has no section `BEGIN PRIVATE KEY`"),
        error => explain(&error),
    })
}

fn read(file: &Path) -> Result<Vec<u8>, Error> {
    let content = text::read_file(file, MAX_FILE_MEBIBYTES).context("cannot read the file")?;
    let content = text::trim_pem(&content);
    if content.is_empty() {
        return Err(Error::new("the file is empty"));
    }
    if content.starts_with(&[DER_SEQUENCE]) && !contains(&content, "-----BEGIN ") {
        return Err(Error::new(
            "the file seems to be DER or PKCS #12; convert it to PEM with `openssl x509`, `openssl pkey` or \
             `openssl pkcs12`",
        ));
    }
    Ok(content)
}

/// Converts a parser error into a message that is safe to log. The parser's own message can quote a
/// line of the file, and that line may contain a whole private key.
fn explain(error: &pem::Error) -> Error {
    Error::new(match error {
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "the file is truncated, or has lost its line breaks"
        }
        _ => "a section of the file is not valid Base64",
    })
}

fn swapped(content: &str) -> Error {
    Error::new(format!(
        "the file has {content}; check whether --tls-cert and --tls-key are swapped"
    ))
}

fn contains(content: &[u8], text: &str) -> bool {
    content.windows(text.len()).any(|window| window == text.as_bytes())
}
