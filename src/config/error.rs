//! Configuration errors, whose messages say where in the configuration the mistake is.

use std::error::Error;
use std::fmt::{self, Display};
use std::io;
use std::path::Path;

use crate::id::Pid;

/// Why a configuration cannot be read, or is invalid.
///
/// The message says where the mistake is and how to correct it. An error of the operating system or
/// of the JSON parser is not part of the message. It is the [`source`](Error::source).
///
/// ```
/// use std::io::ErrorKind;
/// use raft_cluster::Config;
///
/// let unreadable = Config::load("no-such-file.json").unwrap_err();
/// assert_eq!(unreadable.io_error_kind(), Some(ErrorKind::NotFound));
///
/// let invalid = r#"{"object": {"total": 1}}"#.parse::<Config>().unwrap_err();
/// assert_eq!(invalid.io_error_kind(), None);
/// assert_eq!(
///     invalid.to_string(),
///     "the configuration, in `object`: field `Servers` is missing; it must be a list of servers",
/// );
/// ```
#[derive(thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    source: Option<Box<dyn Error + Send + Sync>>,
}

impl ConfigError {
    pub(super) fn new(message: String) -> Self {
        Self { message, source: None }
    }

    pub(super) fn caused_by(source: impl Error + Send + Sync + 'static, message: String) -> Self {
        Self { message, source: Some(Box::new(source)) }
    }

    /// Returns why the file cannot be read, or `None` if the configuration was read and is invalid.
    pub fn io_error_kind(&self) -> Option<io::ErrorKind> {
        let source = self.source.as_ref()?;
        source.downcast_ref().map(io::Error::kind)
    }
}

/// Says where in a configuration a mistake is, such as `config.json, server 3 (pid 7)`.
pub(super) struct ConfigLocation(String);

impl ConfigLocation {
    pub(super) fn file(path: &Path) -> Self {
        Self(path.display().to_string())
    }

    /// Returns the location "the configuration", which stands in for the file name of a
    /// configuration that was not read from a file.
    pub(super) fn text() -> Self {
        Self("the configuration".to_owned())
    }

    pub(super) fn object(&self) -> Self {
        Self(format!("{self}, in `object`"))
    }

    /// Names an entry of the server list, for use in an error message. `position` counts from 1.
    pub(super) fn server(&self, position: usize, pid: Option<Pid>) -> Self {
        match pid {
            Some(pid) => Self(format!("{self}, server {position} (pid {pid})")),
            None => Self(format!("{self}, server {position}")),
        }
    }

    /// Returns an error whose message says where in the configuration the `mistake` is.
    pub(super) fn error(&self, mistake: impl Display) -> ConfigError {
        ConfigError::new(format!("{self}: {mistake}"))
    }
}

impl Display for ConfigLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
