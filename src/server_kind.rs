//! The two kinds of server, which never exchange messages.

/// Whether a server runs a [`Job`](crate::Job).
///
/// A program can run a job before or after a service, with the same configuration, and its servers
/// make that change at different times. So each kind drops the frames of the other. Otherwise a job
/// would acknowledge and discard a service's messages, and a service would handle a job's control
/// messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ServerKind {
    /// A plain `Server`, or the server of a `Service`.
    Standalone,
    Job,
}

impl ServerKind {
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Standalone => Self::Job,
            Self::Job => Self::Standalone,
        }
    }
}
