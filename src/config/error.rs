//! The errors of a configuration.

use std::io;
use std::path::PathBuf;
use std::str::Utf8Error;

use super::address::UrlError;
use super::place::ConfigPlace;
use crate::id::{Pid, list};
use crate::key::KeyError;

/// The expected value of the field `listen`, for error messages.
pub(crate) const LISTEN_WANTED: &str = "an address of the server's machine with a port, such as \
                                        `0.0.0.0:34465`, `[::]:34465` or `10.0.0.1:34465`";

/// Why a configuration is invalid.
///
/// Each message says where the error is and how to correct it. Errors of the operating system and
/// of the JSON parser are not part of the message. They are its
/// [`source`](std::error::Error::source).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read: it does not exist, is a directory, or the permissions are missing.
    #[error("cannot read the configuration file {path}")]
    #[non_exhaustive]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file is not text in UTF-8.
    #[error("{path} is not UTF-8; save the configuration as UTF-8 text")]
    #[non_exhaustive]
    NotUtf8 {
        /// The file.
        path: PathBuf,
        /// The position of the first invalid byte.
        source: Utf8Error,
    },
    /// The text is empty, or only white space.
    #[error("{place} is empty; it must be a JSON object with the field `object`")]
    #[non_exhaustive]
    Empty {
        /// The configuration.
        place: ConfigPlace,
    },
    /// The text is not valid JSON.
    #[error("{place} is not JSON")]
    #[non_exhaustive]
    NotJson {
        /// The configuration.
        place: ConfigPlace,
        /// The error, with line and column.
        source: serde_json::Error,
    },
    /// The value must be an object, but is not.
    #[error("{place}: must be an object with {}, not {found}", names(known))]
    #[non_exhaustive]
    NotAnObject {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The known fields.
        known: &'static [&'static str],
        /// The value in the file.
        found: String,
    },
    /// An object contains an unknown field.
    #[error("{place}: unknown field {field:?}; known here: {}", names(known))]
    #[non_exhaustive]
    UnknownField {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The name of the field.
        field: String,
        /// The known fields.
        known: &'static [&'static str],
    },
    /// An object contains the same field twice. Upper and lower case do not matter.
    #[error("{place}: field `{field}` appears twice; remove one of them")]
    #[non_exhaustive]
    RepeatedField {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The name of the field.
        field: &'static str,
    },
    /// A required field is missing.
    #[error("{place}: field `{field}` is missing; it must be {wanted}")]
    #[non_exhaustive]
    MissingField {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The name of the field.
        field: &'static str,
        /// The expected value.
        wanted: &'static str,
    },
    /// The value of a field has the wrong type, or is a number out of range.
    #[error("{place}: field `{field}` must be {wanted}, not {found}")]
    #[non_exhaustive]
    WrongType {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The name of the field.
        field: &'static str,
        /// The expected value.
        wanted: &'static str,
        /// The value in the file.
        found: String,
    },
    /// The name of the cluster is empty, or only white space.
    #[error("{place}: field `cluster` is blank; give the cluster a name, or leave the field out")]
    #[non_exhaustive]
    BlankCluster {
        /// The place in the configuration.
        place: ConfigPlace,
    },
    /// The list of servers is empty.
    #[error("{place}: field `Servers` is empty; it must list at least one server")]
    #[non_exhaustive]
    NoServers {
        /// The place in the configuration.
        place: ConfigPlace,
    },
    /// `total` differs from the number of servers in the list.
    #[error("{place}: field `total` is {total}, but `Servers` lists {servers}; make them agree")]
    #[non_exhaustive]
    WrongTotal {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The value of `total`.
        total: usize,
        /// The number of servers in the list.
        servers: usize,
    },
    /// Two servers have the same pid.
    #[error(
        "{place}: field `mypid` is {pid}, the same as for server {first}; each must have its own"
    )]
    #[non_exhaustive]
    RepeatedPid {
        /// The later server.
        place: ConfigPlace,
        /// The pid.
        pid: Pid,
        /// The position of the first server with this pid, counted from 1.
        first: usize,
    },
    /// The url of a server is invalid, or its peers could not connect to it.
    #[error("{place}: field `url` is {url:?}: {reason}")]
    #[non_exhaustive]
    InvalidUrl {
        /// The server.
        place: ConfigPlace,
        /// The url in the file.
        url: String,
        /// Why the url is invalid. This is part of the message, so it is not the source.
        reason: UrlError,
    },
    /// The field `listen` of a server is not an address with a port.
    #[error("{place}: field `listen` is {listen:?}; it must be {}", LISTEN_WANTED)]
    #[non_exhaustive]
    InvalidListen {
        /// The server.
        place: ConfigPlace,
        /// The value in the file.
        listen: String,
    },
    /// Two servers have the same address, perhaps in different spellings.
    #[error(
        "{place}: field `url` is {listed:?}, which is {url}, the address of pid {first}; \
         each must have its own"
    )]
    #[non_exhaustive]
    RepeatedAddress {
        /// The later server.
        place: ConfigPlace,
        /// The url in the file.
        listed: String,
        /// The normalized url, which is the same for both servers.
        url: String,
        /// The earlier server.
        first: Pid,
    },
    /// The path of one server is the lock file of another one. A server with the url `ipc:///path`
    /// locks the file `/path.lock`.
    #[error(
        "{place}: field `url` is {listed:?}, which conflicts with {first_url:?} of pid {first}: a \
         server also locks the file `PATH.lock` beside its own path; rename one of the two"
    )]
    #[non_exhaustive]
    PathOfLock {
        /// The later server.
        place: ConfigPlace,
        /// The url in the file.
        listed: String,
        /// The earlier server.
        first: Pid,
        /// The url of the earlier server.
        first_url: String,
    },
    /// A server's list of keys is empty, or contains more than two.
    #[error(
        "{place}: field `public_key` lists {found} keys; it must list one, or the old one and the \
         new"
    )]
    #[non_exhaustive]
    WrongNumberOfKeys {
        /// The server.
        place: ConfigPlace,
        /// How many keys it lists.
        found: usize,
    },
    /// An entry in the list of keys is not a string.
    #[error("{place}: {} must be a string, a public key, not {found}", key_field(Some(*.entry)))]
    #[non_exhaustive]
    KeyNotAString {
        /// The server.
        place: ConfigPlace,
        /// The position of the entry in the list, counted from 1.
        entry: usize,
        /// The value in the file.
        found: String,
    },
    /// A public key is invalid.
    #[error("{place}: {}: {reason}", key_field(*.entry))]
    #[non_exhaustive]
    InvalidKey {
        /// The server.
        place: ConfigPlace,
        /// The position of the key in the list, counted from 1, or `None` if it is the only key.
        entry: Option<usize>,
        /// Why the key is invalid. This is part of the message, so it is not the source.
        reason: KeyError,
    },
    /// A server lists the same key twice, instead of an old one and a new one.
    #[error(
        "{place}: field `public_key` lists the same key twice; list the old one and the new, or \
         the one alone"
    )]
    #[non_exhaustive]
    SameKeyTwice {
        /// The server.
        place: ConfigPlace,
    },
    /// Two servers share a public key, so either could pretend to be the other.
    #[error("{place}: {} is the key of pid {first}; each must have its own", key_field(*.entry))]
    #[non_exhaustive]
    RepeatedKey {
        /// The later server.
        place: ConfigPlace,
        /// The position of the key in the later server's list, counted from 1, or `None` if it is
        /// the only key.
        entry: Option<usize>,
        /// The earlier server.
        first: Pid,
    },
    /// Only some of the servers list a public key.
    #[error(
        "{place}: only some servers have a `public_key`, and these have none: {}; give a key to \
         all servers or to none",
        list(.without)
    )]
    #[non_exhaustive]
    MissingKeys {
        /// The place in the configuration.
        place: ConfigPlace,
        /// The servers without a key.
        without: Vec<Pid>,
    },
}

/// Names the keys of a server in messages, or one entry of the list.
fn key_field(entry: Option<usize>) -> String {
    match entry {
        Some(entry) => format!("entry {entry} of field `public_key`"),
        None => "field `public_key`".to_owned(),
    }
}

fn names(fields: &[&str]) -> String {
    format!("`{}`", fields.join("`, `"))
}
