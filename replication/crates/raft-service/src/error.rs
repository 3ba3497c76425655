//! The error that is reported to the operator when a server cannot start or continue.

use std::error::Error as StdError;
use std::fmt;

/// Why a server cannot start or continue.
///
/// `Display` names the operation that failed, and [`source`](StdError::source) gives the cause.
/// `Debug` prints both, because `main` and `unwrap` use it to report errors.
pub struct Error {
    message: String,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), source: None }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        let mut next = self.source();
        while let Some(cause) = next {
            write!(f, ": {cause}")?;
            next = cause.source();
        }
        Ok(())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match &self.source {
            Some(source) => Some(source.as_ref()),
            None => None,
        }
    }
}

/// Names the operation that failed, and keeps the original error as the cause.
pub(crate) trait Context<T> {
    fn context(self, message: impl fmt::Display) -> Result<T, Error>;
}

impl<T, E: StdError + Send + Sync + 'static> Context<T> for Result<T, E> {
    fn context(self, message: impl fmt::Display) -> Result<T, Error> {
        self.map_err(|cause| Error { message: message.to_string(), source: Some(cause.into()) })
    }
}
