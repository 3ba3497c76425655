//! The bearer tokens of a service, and their file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use raft_process::secrets::{self, Line, SecretError};
use raft_process::{Reloadable, Source, Watcher};
use subtle::ConstantTimeEq;

use super::access::Right;
use crate::error::{Context, Error};

/// The bearer tokens of a service. `Debug` does not show them.
#[derive(Debug)]
pub struct Tokens(Arc<Reloadable<TokenFile>>);

pub(crate) struct TokenFile(PathBuf);

#[derive(PartialEq)]
pub(crate) struct Token {
    secret: String,
    right: Right,
    line: usize,
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum ParseError {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("line {0} must be `TOKEN` or `TOKEN read`")]
    Syntax(usize),
    #[error("lines {0} and {1} give the same token different rights; remove one of them")]
    Conflict(usize, usize),
}

impl Tokens {
    /// Reads a file with one token per line. A line `TOKEN read` allows only queries and metrics. Empty lines and lines
    /// that begin with `#` are skipped.
    ///
    /// A token has 16 to 512 visible ASCII characters. `openssl rand -hex 32` creates a good one.
    ///
    /// A [`Server`](crate::Server) reloads its file when that changes. An [`Api`](crate::Api) under your own server
    /// keeps the tokens that this function has read.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, has another kind of line, has no token, or gives one token different rights.
    pub fn load(file: impl AsRef<Path>) -> Result<Self, Error> {
        Reloadable::load(TokenFile(file.as_ref().to_owned())).map(Self)
    }

    pub(crate) fn watcher(&self) -> Watcher<TokenFile> {
        self.0.watcher()
    }

    /// Compares with all tokens, in a time that depends only on the lengths.
    pub(super) fn right_of(&self, secret: &str) -> Option<Right> {
        let is_equal = |token: &&Token| token.secret.as_bytes().ct_eq(secret.as_bytes()).into();
        self.0.current().iter().filter(is_equal).map(|token| token.right).min()
    }
}

impl Source for TokenFile {
    type Value = Vec<Token>;
    type Error = Error;

    fn load(&self) -> Result<Vec<Token>, Error> {
        let failed = format!("cannot use {self}");
        let text = fs::read_to_string(&self.0).context(&failed)?;
        parse(&text).context(&failed)
    }
}

impl fmt::Display for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the tokens in {}", self.0.display())
    }
}

fn parse(text: &str) -> Result<Vec<Token>, ParseError> {
    let mut tokens = Vec::new();
    for line in secrets::lines(text)? {
        tokens.push(parse_line(line)?);
    }
    tokens.sort_by(|one, other| one.secret.cmp(&other.secret));
    for (one, other) in tokens.iter().zip(tokens.iter().skip(1)) {
        if one.secret == other.secret && one.right != other.right {
            return Err(ParseError::Conflict(one.line, other.line));
        }
    }
    Ok(tokens)
}

fn parse_line(line: Line<'_>) -> Result<Token, ParseError> {
    let words: Vec<_> = line.text.split_ascii_whitespace().collect();
    let (secret, right) = match words[..] {
        [secret] => (secret, Right::Write),
        [secret, "read"] => (secret, Right::Read),
        _ => return Err(ParseError::Syntax(line.number)),
    };
    secrets::check(secret, line.number)?;
    Ok(Token { secret: secret.to_owned(), right, line: line.number })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    #[test]
    fn the_word_read_without_its_token_is_no_token() {
        let error = parse(&format!("{TOKEN}\n read\n")).err();
        assert_eq!(error, Some(SecretError::TooShort(2).into()));
    }

    #[test]
    fn an_unknown_right_grants_nothing() {
        let error = parse(&format!("# clients\n\n{TOKEN} readonly")).err();
        assert_eq!(error, Some(ParseError::Syntax(3)));
    }

    #[test]
    fn a_token_may_be_repeated_only_with_the_same_right() {
        assert!(parse(&format!("{TOKEN} read\r\n{TOKEN}\tread\r\n")).is_ok());
        let error = parse(&format!("{TOKEN}\nanother-{TOKEN}\n{TOKEN} read")).err();
        assert_eq!(error, Some(ParseError::Conflict(1, 3)));
    }
}
