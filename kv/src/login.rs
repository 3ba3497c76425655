//! Authenticates clients by a password.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use subtle::{Choice, ConstantTimeEq};

use crate::reply::Error;

const MAX_PASSWORD_BYTES: usize = 512;

/// The name of the only user, as in a Redis server without access control lists.
const USER: &[u8] = b"default";

/// The passwords that a server accepts. With two of them, clients can change from one to the other.
pub struct Passwords(Vec<Password>);

/// Has a fixed size, so that the time of a comparison does not show the length.
struct Password {
    padded: [u8; MAX_PASSWORD_BYTES],
    length: usize,
}

/// The arguments of `AUTH`.
pub struct Credentials {
    pub user: Option<Bytes>,
    pub password: Bytes,
}

/// Records whether a client has authenticated.
pub struct Login {
    passwords: Option<Arc<Passwords>>,
    is_authenticated: AtomicBool,
}

impl Passwords {
    /// Reads a file with one password per line.
    pub fn load(file: &Path) -> Result<Self> {
        Self::parse(&fs::read_to_string(file)?)
    }

    fn parse(text: &str) -> Result<Self> {
        let mut passwords = Vec::new();
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let password = Password::new(line.as_bytes());
            let too_long = || format!("a password has more than {MAX_PASSWORD_BYTES} bytes");
            passwords.push(password.with_context(too_long)?);
        }
        ensure!(!passwords.is_empty(), "it is empty; create one with `openssl rand -hex 32`");
        Ok(Self(passwords))
    }

    /// Takes the same time, however much of the guess is right.
    fn contains(&self, guess: &[u8]) -> bool {
        let Some(guess) = Password::new(guess) else { return false };
        let mut found = Choice::from(0);
        for password in &self.0 {
            found |= password.padded.ct_eq(&guess.padded) & password.length.ct_eq(&guess.length);
        }
        found.into()
    }
}

impl Password {
    /// Returns `None` if the text is too long.
    fn new(text: &[u8]) -> Option<Self> {
        let mut padded = [0; MAX_PASSWORD_BYTES];
        padded.get_mut(..text.len())?.copy_from_slice(text);
        Some(Self { padded, length: text.len() })
    }
}

impl Login {
    /// Without passwords, the client is authenticated from the start.
    pub fn new(passwords: Option<Arc<Passwords>>) -> Self {
        let is_authenticated = AtomicBool::new(passwords.is_none());
        Self { passwords, is_authenticated }
    }

    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// As in Redis, a failure does not undo an earlier success.
    pub fn authenticate(&self, credentials: &Credentials) -> Result<(), Error> {
        let is_right = match &self.passwords {
            Some(passwords) => passwords.contains(&credentials.password),
            None if credentials.user.is_none() => return Err(Error::NoPasswordConfigured),
            // As in Redis, a user without a password accepts any.
            None => true,
        };
        let is_known = credentials.user.as_ref().is_none_or(|user| user == USER);
        if !(is_right && is_known) {
            return Err(Error::WrongPassword);
        }
        self.is_authenticated.store(true, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_line_of_the_file_is_a_password() {
        let passwords = Passwords::parse("old\r\n\n \nnew one\n").unwrap();
        assert!(passwords.contains(b"old"));
        assert!(passwords.contains(b"new one"));
        let too_long = "old".to_owned() + &"\0".repeat(MAX_PASSWORD_BYTES);
        for guess in ["", " ", "ol", "old\0", "old\r", "new", &too_long] {
            assert!(!passwords.contains(guess.as_bytes()), "{guess:?}");
        }
    }

    #[test]
    fn a_file_needs_a_password_that_fits() {
        assert!(Passwords::parse("\n").is_err());
        assert!(Passwords::parse(&"x".repeat(MAX_PASSWORD_BYTES + 1)).is_err());
    }
}
