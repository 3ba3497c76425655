//! The patterns of `KEYS` and `SCAN`: `*`, `?`, sets such as `[^a-f]`, and `\` to escape.
//!
//! A match can take as many steps as the product of the two lengths, so the matcher counts its
//! steps and gives up at a limit.

use crate::reply::Error;

const MAX_PATTERN_BYTES: usize = 16 << 10;

pub struct Pattern(Vec<Token>);

enum Token {
    /// `*`
    AnyBytes,
    /// `?`
    AnyByte,
    Byte(u8),
    /// Says for each byte whether it is a member.
    Set(Box<[bool; 256]>),
}

impl Pattern {
    pub fn all() -> Self {
        Self(vec![Token::AnyBytes])
    }

    pub fn parse(mut text: &[u8]) -> Result<Self, Error> {
        if text.len() > MAX_PATTERN_BYTES {
            return Err(Error::PatternTooCostly);
        }
        let mut tokens = Vec::new();
        loop {
            let (token, rest) = match text {
                [] => return Ok(Self(tokens)),
                [b'*', rest @ ..] => (Token::AnyBytes, rest),
                [b'?', rest @ ..] => (Token::AnyByte, rest),
                [b'[', rest @ ..] => parse_set(rest),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
            text = rest;
        }
    }

    /// Returns whether the whole key matches. Fails if that takes more steps than are left.
    pub fn matches(&self, key: &[u8], steps_left: &mut usize) -> Result<bool, Error> {
        let mut at = Position { token: 0, byte: 0 };
        // After a mismatch, the latest `*` takes one more byte. Earlier ones never need to take
        // more.
        let mut after_star = None;
        loop {
            *steps_left = steps_left.checked_sub(1).ok_or(Error::PatternTooCostly)?;
            match (self.0.get(at.token), key.get(at.byte)) {
                (None, None) => return Ok(true),
                (Some(Token::AnyBytes), _) if at.token + 1 == self.0.len() => return Ok(true),
                (Some(Token::AnyBytes), _) => {
                    at.token += 1;
                    after_star = Some(at);
                }
                (Some(_), None) => return Ok(false),
                (Some(token), Some(&byte)) if token.accepts(byte) => {
                    at.token += 1;
                    at.byte += 1;
                }
                (_, Some(_)) => {
                    let Some(retry) = &mut after_star else { return Ok(false) };
                    retry.byte += 1;
                    at = *retry;
                }
            }
        }
    }
}

/// How many tokens of a pattern matched how many bytes of a key.
#[derive(Clone, Copy)]
struct Position {
    token: usize,
    byte: usize,
}

impl Token {
    fn accepts(&self, byte: u8) -> bool {
        match self {
            Self::AnyBytes | Self::AnyByte => true,
            Self::Byte(expected) => byte == *expected,
            Self::Set(members) => members[usize::from(byte)],
        }
    }
}

/// Parses the text after a `[`, and also returns the rest. As in Redis, the end of the pattern
/// closes a set too.
fn parse_set(mut text: &[u8]) -> (Token, &[u8]) {
    let is_negated = text.starts_with(b"^");
    if is_negated {
        text = &text[1..];
    }
    let mut members = Box::new([is_negated; 256]);
    loop {
        let (range, rest) = match *text {
            [] => return (Token::Set(members), text),
            [b']', ref rest @ ..] => return (Token::Set(members), rest),
            [b'\\', byte, ref rest @ ..] => (byte..=byte, rest),
            [from, b'-', to, ref rest @ ..] => (from.min(to)..=from.max(to), rest),
            [byte, ref rest @ ..] => (byte..=byte, rest),
        };
        for byte in range {
            members[usize::from(byte)] = !is_negated;
        }
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, key: &str) -> Result<bool, Error> {
        Pattern::parse(pattern.as_bytes())?.matches(key.as_bytes(), &mut 1_000)
    }

    #[test]
    fn patterns_match_whole_keys() {
        for (pattern, matching, other) in [
            ("", "", "a"),
            ("a*", "a", "ba"),
            ("*ab", "aabab", "aba"),
            ("a*b*c", "abcbc", "acb"),
            ("??", "é", "e"),
            ("[a-cx]", "b", "d"),
            ("[c-a]x", "bx", "b"),
            ("[^a-c]", "d", "a"),
            (r"[\]]", "]", r"\"),
            ("[ab", "b", "["),
            (r"\*\", r"*\", r"a\"),
        ] {
            assert_eq!(matches(pattern, matching), Ok(true), "{pattern} and {matching}");
            assert_eq!(matches(pattern, other), Ok(false), "{pattern} and {other}");
        }
    }

    #[test]
    fn many_stars_are_cheap_but_long_retries_are_cut_off() {
        let key = "a".repeat(100);
        let many_stars = "a*".repeat(50) + "b";
        assert_eq!(matches(&many_stars, &key), Ok(false));
        let long_retries = format!("*{}b", "a".repeat(50));
        assert_eq!(matches(&long_retries, &key), Err(Error::PatternTooCostly));
    }
}
