//! The error of parsing a key.

use thiserror::Error;

/// Why a text is not a key. The error contains no part of the text, which may be a secret key.
#[derive(Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not 64 characters long, as a public key must be.
    #[error("a key has 64 characters, not {found}")]
    #[non_exhaustive]
    WrongLength {
        /// The number of characters.
        found: usize,
    },
    /// A character of a public key is not a hexadecimal digit.
    #[error("character {position} is not valid in a key; copy the key as `node keygen` printed it")]
    #[non_exhaustive]
    NotHex {
        /// The position of the character, counted from 1.
        position: usize,
    },
    /// The text of a secret key is empty, or only white space.
    #[error("it is empty: create a secret key with `openssl genpkey -algorithm ed25519`")]
    Empty,
    /// The text is not a secret key.
    #[error(
        "a secret key must be an unencrypted Ed25519 key in PKCS#8 PEM: create one with `openssl \
         genpkey -algorithm ed25519`"
    )]
    NotPkcs8,
    /// The library was built without the feature `tls`.
    #[error("secret keys need the feature `tls`: build this program with it")]
    NoTls,
}
