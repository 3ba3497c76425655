//! Replaces `pair.rs` without the feature `tls`.

use std::io;

use super::{KeyError, PublicKey};

/// This type has no values, which guarantees that a server with keys never sends its messages
/// unencrypted.
pub(super) enum KeyPair {}

impl KeyPair {
    pub(super) fn generate() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, KeyError::NoTls))
    }

    pub(super) fn from_pem(_pem: &str) -> Result<Self, KeyError> {
        Err(KeyError::NoTls)
    }

    pub(super) fn pem(&self) -> &str {
        match *self {}
    }

    pub(super) fn public_key(&self) -> PublicKey {
        match *self {}
    }
}
