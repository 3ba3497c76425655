//! Authenticates clients by a password.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use bytes::Bytes;
use raft_shared::process::secrets::{self, SecretError};
use raft_shared::process::{Reloadable, Source};
use subtle::{Choice, ConstantTimeEq};

use crate::reply::Error;

/// The name of the only user, as in a Redis server without access control lists.
const USER: &[u8] = b"default";

/// A file with one password per line.
pub struct PasswordFile(pub PathBuf);

/// The passwords that a server accepts. With two of them, clients can change from one to the other.
#[derive(PartialEq)]
pub struct Passwords(Vec<Password>);

/// Stored with a fixed size, so that the duration of a comparison does not reveal the length.
#[derive(PartialEq)]
struct Password {
    padded: [u8; secrets::MAX_CHARS],
    length: usize,
}

/// The arguments of `AUTH`.
pub struct Credentials {
    pub user: Option<Bytes>,
    pub password: Bytes,
}

/// Records whether a client has authenticated.
pub struct Login {
    passwords: Option<Arc<Reloadable<PasswordFile>>>,
    is_authenticated: AtomicBool,
}

impl Source for PasswordFile {
    type Value = Passwords;
    type Error = anyhow::Error;

    fn load(&self) -> Result<Passwords> {
        let failed = || format!("cannot use {self}");
        let text = secrets::read(&self.0).with_context(failed)?;
        Passwords::parse(&text).with_context(failed)
    }
}

impl fmt::Display for PasswordFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the passwords in {}", self.0.display())
    }
}

impl Passwords {
    fn parse(text: &str) -> Result<Self, SecretError> {
        let mut passwords = Vec::new();
        for line in secrets::lines(text)? {
            secrets::check(line.text, line.number)?;
            let password = Password::new(line.text.as_bytes());
            passwords.push(password.ok_or(SecretError::TooLong(line.number))?);
        }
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
        let mut padded = [0; secrets::MAX_CHARS];
        padded.get_mut(..text.len())?.copy_from_slice(text);
        Some(Self { padded, length: text.len() })
    }
}

impl Login {
    /// Without passwords, the client is authenticated from the start.
    pub fn new(passwords: Option<Arc<Reloadable<PasswordFile>>>) -> Self {
        let is_authenticated = AtomicBool::new(passwords.is_none());
        Self { passwords, is_authenticated }
    }

    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// As in Redis, a failure does not undo an earlier success.
    pub fn authenticate(&self, credentials: &Credentials) -> Result<(), Error> {
        let is_right = match &self.passwords {
            Some(passwords) => passwords.current().contains(&credentials.password),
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
    fn only_a_whole_line_that_is_no_comment_is_a_password() {
        let file = "#the-retired-password\nthe-old-password\r\n\n \nthe-new-password\n";
        let passwords = Passwords::parse(file).unwrap();
        assert!(passwords.contains(b"the-old-password"));
        assert!(passwords.contains(b"the-new-password"));
        let too_long = "the-old-password".to_owned() + &"\0".repeat(secrets::MAX_CHARS);
        for guess in ["", "the-old", "the-old-password\0", "#the-retired-password", &too_long] {
            assert!(!passwords.contains(guess.as_bytes()), "{guess:?}");
        }
    }

    #[test]
    fn a_short_password_or_a_sentence_is_refused() {
        assert_eq!(Passwords::parse("\nsecret").err(), Some(SecretError::TooShort(2)));
        let error = Passwords::parse("// passwords for production").err();
        assert_eq!(error, Some(SecretError::InvalidCharacter(1)));
    }
}
