//! The bearer tokens of a service, and their file.

use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_shared::process::secrets::{self, Line, SecretError};
use raft_shared::process::{Reloadable, Source, Trigger, Watcher};
use subtle::ConstantTimeEq;
use tokio::sync::watch;

use crate::caller::Caller;
use crate::error::{Context, Error};

const NAME_PREFIX: &str = "name=";
const MAX_NAME_CHARS: usize = 64;

/// The bearer tokens of a service. `Debug` does not show them.
#[derive(Debug)]
pub struct Tokens {
    file: Arc<Reloadable<TokenFile>>,
    changes: watch::Sender<()>,
}

/// Reloads the token file. After a change it wakes the requests that are in progress, so that each
/// of them can check whether its token was revoked.
pub(crate) struct TokenWatcher {
    pub file: Watcher<TokenFile>,
    changes: watch::Sender<()>,
}

pub(crate) struct TokenFile(PathBuf);

#[derive(PartialEq)]
pub(crate) struct Token {
    secret: Secret,
    pub(super) right: Right,
    pub(super) caller: Caller,
}

/// The text of a token.
///
/// Looking up a secret in the token table is safe against timing attacks: the duration does not
/// reveal how close a guess was. This is because a `HashMap` hashes with a random key, and secrets
/// of the same length are compared in constant time.
#[derive(Clone)]
pub(crate) struct Secret(Arc<str>);

type TokenTable = HashMap<Secret, Arc<Token>>;

/// The right that a request needs, or that a token grants. `Write` includes `Read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Read,
    Write,
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum ParseError {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("line {0} must be `TOKEN`, optionally followed by `read` and `name=NAME`")]
    Syntax(usize),
    #[error(
        "the name in line {0} must have 1 to {MAX_NAME_CHARS} letters, digits or characters of `-_.@`"
    )]
    Name(usize),
    #[error("lines {0} and {1} give the same token different rights or names; remove one of them")]
    Conflict(usize, usize),
}

impl Tokens {
    /// Reads a file with one token per line. Empty lines and lines that begin with `#` are skipped.
    ///
    /// A token consists of 16 to 512 visible ASCII characters, and `openssl rand -hex 32` creates a
    /// good one. It may be followed by `read`, which allows only queries and metrics, and by
    /// `name=NAME`, which names its [`Caller`].
    ///
    /// A [`Server`](crate::Server) reloads the file whenever it changes. If you run an
    /// [`Api`](crate::Api) in an HTTP server of your own, the file is not reloaded, and the tokens
    /// stay as this function read them.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, contains a line in any other format, or gives one token
    /// different rights or names. A file without tokens is valid, and admits no caller.
    pub fn load(file: impl AsRef<Path>) -> Result<Self, Error> {
        let file = Reloadable::load(TokenFile(file.as_ref().to_owned()))?;
        warn_if_empty(&file.current());
        Ok(Self { file, changes: watch::Sender::default() })
    }

    pub(crate) fn watcher(&self) -> TokenWatcher {
        TokenWatcher { file: self.file.watcher(), changes: self.changes.clone() }
    }

    pub(super) fn find(&self, secret: &str) -> Option<Arc<Token>> {
        self.file.current().get(&Secret(secret.into())).cloned()
    }

    /// Returns whether a token is still listed, with the same right and name.
    fn contains(&self, token: &Token) -> bool {
        self.file.current().get(&token.secret).is_some_and(|listed| **listed == *token)
    }

    /// Waits until the token is removed from the file, or until its right or its name changes.
    pub(super) async fn removed(&self, token: &Token) {
        // This cannot fail, since `self` holds a sender.
        let _ = self.changes.subscribe().wait_for(|()| !self.contains(token)).await;
    }
}

impl TokenWatcher {
    pub(crate) fn reload(&mut self, trigger: Trigger) {
        let before = self.file.current();
        self.file.reload(trigger);
        let after = self.file.current();
        if !Arc::ptr_eq(&before, &after) {
            warn_if_empty(&after);
            self.changes.send_replace(());
        }
    }
}

impl Source for TokenFile {
    type Value = TokenTable;
    type Error = Error;

    fn load(&self) -> Result<Self::Value, Error> {
        let failed = format!("cannot use {self}");
        let text = secrets::read(&self.0).context(&failed)?;
        parse(&text).context(&failed)
    }
}

impl fmt::Display for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the tokens in {}", self.0.display())
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_bytes().ct_eq(other.0.as_bytes()).into()
    }
}

impl Eq for Secret {}

impl Hash for Secret {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.hash(hasher);
    }
}

fn warn_if_empty(tokens: &TokenTable) {
    if tokens.is_empty() {
        tracing::warn!("the file of tokens is empty, so each call gets 401");
    }
}

fn parse(text: &str) -> Result<TokenTable, ParseError> {
    let lines = match secrets::lines(text) {
        // Accept a file without tokens. If that were an error, a reload would keep the old table,
        // so the operator could not revoke the last token. The next start of the server would also
        // fail.
        Err(SecretError::Missing) => Vec::new(),
        lines => lines?,
    };
    let mut tokens = HashMap::new();
    for line in lines {
        let token = Arc::new(parse_line(line)?);
        let (first, first_line) =
            tokens.entry(token.secret.clone()).or_insert_with(|| (Arc::clone(&token), line.number));
        if *first != token {
            return Err(ParseError::Conflict(*first_line, line.number));
        }
    }
    Ok(tokens.into_iter().map(|(secret, (token, _line))| (secret, token)).collect())
}

fn parse_line(line: Line<'_>) -> Result<Token, ParseError> {
    let words: Vec<_> = line.text.split_ascii_whitespace().collect();
    let (secret, right, name) = match words[..] {
        [secret] => (secret, Right::Write, None),
        [secret, "read"] => (secret, Right::Read, None),
        [secret, "read", name] | [secret, name, "read"] => (secret, Right::Read, Some(name)),
        [secret, name] => (secret, Right::Write, Some(name)),
        _ => return Err(ParseError::Syntax(line.number)),
    };
    // Reject a line that begins with a name. A script that runs
    // `echo "$TOKEN name=quality-assurance"` writes such a line if the variable is unset, and the
    // name would otherwise become a token that is easy to guess.
    if secret.starts_with(NAME_PREFIX) {
        return Err(ParseError::Syntax(line.number));
    }
    secrets::check(secret, line.number)?;
    let caller = match name {
        Some(word) => parse_name(word, line.number)?,
        None => Caller::UNNAMED,
    };
    Ok(Token { secret: Secret(secret.into()), right, caller })
}

fn parse_name(word: &str, line: usize) -> Result<Caller, ParseError> {
    let name = word.strip_prefix(NAME_PREFIX).ok_or(ParseError::Syntax(line))?;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
    if name.is_empty() || name.len() > MAX_NAME_CHARS || !name.chars().all(is_allowed) {
        return Err(ParseError::Name(line));
    }
    Ok(Caller::named(name))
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

    #[test]
    fn a_token_has_one_name_before_or_after_its_right() {
        let tokens = parse(&format!("{TOKEN} read name=red\n{TOKEN} name=red read")).unwrap();
        let token = &tokens[&Secret(TOKEN.into())];
        assert_eq!(token.caller.name(), Some("red"));
        assert_eq!(token.right, Right::Read);
        let error = parse(&format!("{TOKEN} name=red\n{TOKEN} name=blue")).err();
        assert_eq!(error, Some(ParseError::Conflict(1, 2)));
    }

    #[test]
    fn a_line_that_lacks_its_token_or_its_name_grants_nothing() {
        assert_eq!(parse(" name=quality-assurance").err(), Some(ParseError::Syntax(1)));
        assert_eq!(parse(&format!("{TOKEN} name=")).err(), Some(ParseError::Name(1)));
    }
}
