//! Stands in for `pair.rs` if the feature `tls` is off.

use std::io;

use super::{KeyError, PublicKey};

/// Without the feature `tls`, this type has no values, so no `SecretKey` can exist. That guarantees
/// that a server configured for TLS never starts and sends unencrypted messages.
pub(super) enum KeyPair {}

impl KeyPair {
    pub(super) fn generate() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, KeyError::NoTls))
    }

    pub(super) fn from_pem(_pem: &[u8]) -> Result<Self, KeyError> {
        Err(KeyError::NoTls)
    }

    pub(super) fn pem(&self) -> &[u8] {
        match *self {}
    }

    pub(super) fn public_key(&self) -> PublicKey {
        match *self {}
    }
}
