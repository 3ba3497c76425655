//! The interface that both kinds of service share.

use raft_replica::Machine;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::caller::Caller;
use crate::failure::Failure;
use crate::service::Service;

/// A service of either kind: each [`Service`], and with the feature `redb` the `OnDisk` of each `DiskService`.
///
/// You cannot implement this trait. Use it as a bound, for code that works with both kinds:
///
/// ```
/// use raft_service::AnyService;
///
/// fn parse_query<S: AnyService>(json: &str) -> serde_json::Result<S::Query> {
///     serde_json::from_str(json)
/// }
/// ```
#[expect(private_bounds, reason = "this seals the trait")]
pub trait AnyService:
    Machine + Methods<<Self as AnyService>::Query, <Self as AnyService>::Answer>
{
    /// The service's [`Query`](Service::Query).
    type Query: Serialize + DeserializeOwned;

    /// The service's [`Answer`](Service::Answer).
    type Answer: Serialize;
}

/// Forwards to the methods that the user implements in `Service` or `DiskService`, so that the rest of this crate can
/// call both kinds of service in the same way.
pub(crate) trait Methods<Query, Answer>: Machine {
    fn query(view: &Self::View, query: &Query) -> Result<Answer, Failure>;

    fn check(command: &Self::Command) -> Result<(), String>;

    fn may_propose(caller: &Caller, command: &Self::Command) -> bool;

    fn may_query(caller: &Caller, query: &Query) -> bool;
}

impl<S: Service> AnyService for S {
    type Query = S::Query;
    type Answer = S::Answer;
}

impl<S: Service> Methods<S::Query, S::Answer> for S {
    fn query(state: &S, query: &S::Query) -> Result<S::Answer, Failure> {
        Ok(Service::query(state, query))
    }

    fn check(command: &S::Command) -> Result<(), String> {
        <S as Service>::check(command)
    }

    fn may_propose(caller: &Caller, command: &S::Command) -> bool {
        <S as Service>::may_propose(caller, command)
    }

    fn may_query(caller: &Caller, query: &S::Query) -> bool {
        <S as Service>::may_query(caller, query)
    }
}

#[cfg(feature = "redb")]
mod on_disk {
    use raft_replica::OnDisk;
    use raft_replica::redb::ReadTransaction;

    use super::{AnyService, Methods};
    use crate::caller::Caller;
    use crate::disk_service::DiskService;
    use crate::failure::{Code, Failure};

    impl<D: DiskService> AnyService for OnDisk<D> {
        type Query = D::Query;
        type Answer = D::Answer;
    }

    impl<D: DiskService> Methods<D::Query, D::Answer> for OnDisk<D> {
        fn query(tx: &ReadTransaction, query: &D::Query) -> Result<D::Answer, Failure> {
            D::query(tx, query).map_err(|error| {
                // The error may reveal a file path, so it is logged and the client gets only a generic message.
                tracing::warn!("a query cannot read the database: {error}");
                let detail = "this server cannot read its database, and its log says why; try another server";
                Failure::new(Code::Unavailable, detail)
            })
        }

        fn check(command: &D::Command) -> Result<(), String> {
            D::check(command)
        }

        fn may_propose(caller: &Caller, command: &D::Command) -> bool {
            D::may_propose(caller, command)
        }

        fn may_query(caller: &Caller, query: &D::Query) -> bool {
            D::may_query(caller, query)
        }
    }
}
