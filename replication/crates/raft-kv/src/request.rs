//! Parses the words of a request.

mod operation;

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::command::Operation;
use crate::login::Credentials;
use crate::pattern::Pattern;
use crate::reply::{Error, Reply};
use crate::resp::Protocol;
use crate::scan::Scan;
use crate::word::{MAX_QUOTE_BYTES, integer, keyword, quote};

pub enum Request {
    Operation(Operation),
    Local(Local),
    Multi,
    Exec,
    Discard,
    Watch(Vec<Bytes>),
    Unwatch,
    Quit,
}

/// A request that cannot be part of a transaction. It concerns only this server, or would hold up
/// the log.
pub enum Local {
    Auth(Credentials),
    Hello(Hello),
    Info,
    Keys(Pattern),
    Scan(Scan),
    Digest,
}

#[derive(Default)]
pub struct Hello {
    pub protocol: Option<Protocol>,
    pub credentials: Option<Credentials>,
}

impl Request {
    /// Fails for an unknown name or a wrong number of arguments. As in Redis, only these errors
    /// abort a transaction. A request with any other error becomes an operation that replies with
    /// it.
    pub fn parse(name: &[u8], args: &[Bytes]) -> Result<Self, Error> {
        let command = keyword(name);
        let arity = arity(&command).ok_or_else(|| unknown_command(name, args))?;
        if !arity.contains(&args.len()) {
            return Err(Error::Arity(command));
        }
        let request = Self::parse_args(&command, args);
        Ok(request.unwrap_or_else(|error| Self::constant(error.into())))
    }

    /// Returns whether only an authenticated client may send a request with this name. The name
    /// alone decides, so other clients cannot make the server parse their arguments.
    pub fn needs_authentication(name: &[u8]) -> bool {
        !matches!(&*keyword(name), "auth" | "hello" | "quit")
    }

    fn parse_args(name: &str, args: &[Bytes]) -> Result<Self, Error> {
        Ok(match (name, args) {
            ("multi", _) => Self::Multi,
            ("exec", _) => Self::Exec,
            ("discard", _) => Self::Discard,
            ("watch", keys) => Self::Watch(keys.to_vec()),
            ("unwatch", _) => Self::Unwatch,
            ("quit", _) => Self::Quit,
            ("auth", _) => Self::Local(Local::Auth(credentials(args)?)),
            ("hello", _) => Self::Local(Local::Hello(hello(args)?)),
            ("info", _) => Self::Local(Local::Info),
            ("keys", [text]) => Self::Local(Local::Keys(Pattern::parse(text)?)),
            ("scan", [cursor, options @ ..]) => Self::Local(Local::Scan(scan(cursor, options)?)),
            ("debug", [action]) if keyword(action) == "digest" => Self::Local(Local::Digest),
            ("ping", []) => Self::constant(Reply::Status("PONG".into())),
            ("ping" | "echo", [text]) => Self::constant(Reply::String(text.clone())),
            ("ping", _) => return Err(Error::Arity(name.into())),
            // Clients send the following when they connect.
            ("select", [index]) if integer(index)? == 0 => Self::constant(Reply::Ok),
            ("select", _) => return Err(Error::UnknownDatabase),
            ("command", _) => Self::constant(Reply::Array(Vec::new())),
            ("client", [action, ..]) if matches!(&*keyword(action), "setname" | "setinfo") => {
                Self::constant(Reply::Ok)
            }
            ("config", [action, names @ ..]) if keyword(action) == "get" => {
                Self::constant(config(names))
            }
            _ => Self::Operation(operation::parse(name, args)?),
        })
    }

    fn constant(reply: Reply) -> Self {
        Self::Operation(Operation::Constant(reply))
    }
}

/// Returns how many arguments a command takes, or `None` if it is unknown.
fn arity(command: &str) -> Option<RangeInclusive<usize>> {
    const ANY: usize = usize::MAX;
    Some(match command {
        "dbsize" | "discard" | "exec" | "multi" | "randomkey" | "time" | "unwatch" => 0..=0,
        "decr" | "echo" | "expiretime" | "get" | "getdel" | "incr" | "keys" | "persist"
        | "pexpiretime" | "pttl" | "select" | "strlen" | "ttl" | "type" => 1..=1,
        "append" | "decrby" | "getbit" | "getset" | "incrby" | "incrbyfloat" | "rename"
        | "renamenx" | "setnx" => 2..=2,
        "getrange" | "psetex" | "setbit" | "setex" | "setrange" | "substr" => 3..=3,
        "command" | "flushall" | "flushdb" | "hello" | "info" | "ping" | "quit" => 0..=ANY,
        "auth" | "client" | "config" | "debug" | "del" | "delex" | "exists" | "getex" | "mget"
        | "scan" | "touch" | "unlink" | "watch" => 1..=ANY,
        "copy" | "expire" | "expireat" | "mset" | "msetnx" | "pexpire" | "pexpireat" | "set" => {
            2..=ANY
        }
        _ => return None,
    })
}

fn unknown_command(name: &[u8], args: &[Bytes]) -> Error {
    let mut quoted = String::new();
    for arg in args {
        if quoted.len() >= MAX_QUOTE_BYTES {
            break;
        }
        quoted += &format!("'{}' ", quote(arg));
    }
    Error::UnknownCommand { name: quote(name), args: quoted }
}

fn credentials(args: &[Bytes]) -> Result<Credentials, Error> {
    match args {
        [password] => Ok(Credentials { user: None, password: password.clone() }),
        [user, password] => {
            Ok(Credentials { user: Some(user.clone()), password: password.clone() })
        }
        _ => Err(Error::Syntax),
    }
}

fn hello(args: &[Bytes]) -> Result<Hello, Error> {
    let mut hello = Hello::default();
    let Some((version, mut options)) = args.split_first() else { return Ok(hello) };
    hello.protocol = match integer(version)? {
        2 => Some(Protocol::Resp2),
        3 => Some(Protocol::Resp3),
        _ => return Err(Error::UnknownProtocol),
    };
    while let [option, rest @ ..] = options {
        options = match (&*keyword(option), rest) {
            ("auth", [_, _, later @ ..]) => {
                hello.credentials = Some(credentials(&rest[..2])?);
                later
            }
            ("setname", [_, later @ ..]) => later,
            _ => return Err(Error::Syntax),
        };
    }
    Ok(hello)
}

fn config(names: &[Bytes]) -> Reply {
    let settings =
        [("appendfsync", "always"), ("appendonly", "yes"), ("databases", "1"), ("save", "")];
    let found =
        settings.into_iter().filter(|(name, _)| names.iter().any(|word| keyword(word) == *name));
    Reply::Map(found.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect())
}

fn scan(cursor: &[u8], options: &[Bytes]) -> Result<Scan, Error> {
    let cursor = String::from_utf8_lossy(cursor).parse().map_err(|_| Error::InvalidCursor)?;
    let mut count = 10;
    let mut pattern = None;
    let mut wants_strings = true;
    for option in options.chunks(2) {
        let [name, value] = option else { return Err(Error::Syntax) };
        match &*keyword(name) {
            "count" => match usize::try_from(integer(value)?) {
                Ok(number @ 1..) => count = number,
                _ => return Err(Error::Syntax),
            },
            "match" => pattern = Some(value),
            "type" => match &*keyword(value) {
                "string" => wants_strings = true,
                "hash" | "list" | "set" | "stream" | "zset" => wants_strings = false,
                _ => return Err(Error::UnknownType(quote(value))),
            },
            _ => return Err(Error::Syntax),
        }
    }
    let pattern = match pattern {
        Some(text) => Pattern::parse(text)?,
        None => Pattern::all(),
    };
    Ok(Scan { cursor, count, pattern: wants_strings.then_some(pattern) })
}
