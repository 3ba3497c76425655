//! Identifies the sender of a request.

use std::sync::Arc;

/// The sender of a request, as its token identifies it.
///
/// A line `TOKEN name=NAME` in the file of tokens gives a caller a name. `apply` and `query` never
/// see the caller. Instead, put the name of the acting user into each command and query, and let
/// the server that receives the request check that the caller may act under that name:
///
/// ```
/// use raft_service::Caller;
///
/// enum Command {
///     Book { customer: String, seat: u32 },
///     Clear,
/// }
///
/// // A method of your `Service`.
/// fn may_propose(caller: &Caller, command: &Command) -> bool {
///     match command {
///         Command::Book { customer, .. } => caller.may_act_as(customer),
///         Command::Clear => caller.may_act_as("admin"),
///     }
/// }
///
/// let booking = Command::Book { customer: "ada".into(), seat: 7 };
/// assert!(may_propose(&Caller::named("ada"), &booking));
/// assert!(!may_propose(&Caller::named("bob"), &booking));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller(Identity);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Identity {
    /// The server runs without tokens.
    Anyone,
    Unnamed,
    Named(Arc<str>),
}

impl Caller {
    /// The caller of every request on a server that runs without tokens.
    pub(crate) const ANYONE: Self = Self(Identity::Anyone);

    /// The caller of a request whose token has no name.
    pub(crate) const UNNAMED: Self = Self(Identity::Unnamed);

    /// Returns the caller whose token has this name, for example to test your rules.
    pub fn named(name: &str) -> Self {
        Self(Identity::Named(name.into()))
    }

    /// Returns whether the caller's token has this name.
    ///
    /// This is always false for a token without a name. If the server runs without tokens, as with
    /// `--local`, every caller may act as anyone.
    pub fn may_act_as(&self, name: &str) -> bool {
        self.0 == Identity::Anyone || self.name() == Some(name)
    }

    /// Returns the name of the caller's token. Returns `None` if the token is unnamed, or if the
    /// server uses no tokens.
    pub fn name(&self) -> Option<&str> {
        match &self.0 {
            Identity::Named(name) => Some(name),
            Identity::Anyone | Identity::Unnamed => None,
        }
    }
}
