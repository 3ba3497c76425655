//! Hides the user's types behind a trait object, so that the HTTP layer does not have to be
//! generic.

use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::task::Poll;
use std::time::SystemTime;

use crossbeam_channel::Receiver;
use raft_replica::prometheus::prometheus_client::registry::Registry;
use raft_replica::{
    CheckError, Event, ExitReport, LogPosition, Pending, PendingRead, ProposeError, Replica,
    RequestId,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::field;

use crate::caller::Caller;
use crate::digest::Digest;
use crate::failure::{Applied, Code, Failure};
use crate::format::{Format, RequestBody, unencodable};
use crate::service::Service;

/// A replica that takes its commands and queries as encoded bytes, and returns encoded results. The
/// methods catch panics in the user's code, and return them as failures.
///
/// Some calls may block, so they must not run on a thread of the async runtime. These are
/// [`ready`](Self::ready), `shutdown`, and all calls that run the user's code:
/// [`submit`](Self::submit), polling the future that `submit` returns, and the methods that take a
/// query.
pub(crate) trait Backend: Send + Sync {
    /// Decodes, checks and proposes a command.
    fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: &RequestBody,
    ) -> Result<Submitted, Failure>;

    /// Checks that a caller may ask a query. This is separate from `evaluate`, because a query that
    /// many clients watch is evaluated once for all of them, whereas each client must be authorized
    /// individually.
    fn authorize(&self, caller: &Caller, query: &RequestBody) -> Result<(), Failure>;

    /// Answers a query from this server's local state, without checking permissions.
    fn evaluate(&self, query: &RequestBody) -> Result<Evaluation, Failure>;

    /// Combines `authorize` and `evaluate` for a query that is not a watch, so that the query is
    /// decoded only once.
    fn answer(&self, caller: &Caller, query: &RequestBody) -> Result<Evaluation, Failure>;

    fn ready(&self) -> Result<(), CheckError>;

    fn is_live(&self) -> bool;

    fn barrier(&self) -> PendingRead;

    fn applied_position(&self) -> LogPosition;

    fn changed_since(&self, position: LogPosition) -> PendingRead;

    /// Returns this server's estimate of the cluster's time. The estimate may be far behind, unless
    /// a command or a read barrier has just completed on this server.
    fn cluster_time(&self) -> SystemTime;

    fn subscribe(&self) -> Receiver<Event>;

    fn register_metrics(&self, registry: &mut Registry);

    fn announce_shutdown(&self);

    fn shutdown(&self) -> ExitReport;
}

/// A future that resolves to the response to a command. The response is encoded in the same format
/// as the command.
pub(crate) type Submitted =
    Pin<Box<dyn Future<Output = Result<Committed<Vec<u8>>, Failure>> + Send>>;

/// The response to a command, and its place in the log.
#[derive(Debug)]
pub(crate) struct Committed<T> {
    pub response: T,
    /// The log index of the command. It is `None` if this server did not apply the command itself,
    /// but found the response in a snapshot.
    pub index: Option<u64>,
}

/// The answer to a query, in the format of that query.
#[derive(Debug)]
pub(crate) struct Evaluation {
    pub digest: Digest,
    pub bytes: Vec<u8>,
}

/// Identifies the request that submitted a command, for the error message in case `apply` fails.
/// The server must remember this itself, because the Raft log does not record callers.
struct Origin {
    caller: Caller,
    id: Option<RequestId>,
}

impl Origin {
    /// Logs who sent the command at which `apply` failed and stopped the server, so that the
    /// operator can revoke that caller's token.
    fn log_failure(&self, index: u64) {
        tracing::error!(
            caller = self.caller.name(),
            request_id = self.id.map(field::display),
            index = %index,
            "`apply` failed at the command of this request"
        );
    }
}

impl<S: Service> Backend for Replica<S> {
    fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: &RequestBody,
    ) -> Result<Submitted, Failure> {
        let pending = catch_panic(|| {
            let owner = caller.name().unwrap_or_default();
            self.submit_as(owner, id, &command.decode()?, |command| judge::<S>(caller, command))
        })?;
        let origin = Origin { caller: caller.clone(), id };
        Ok(Box::pin(encode_response(pending, command.format, origin)))
    }

    fn authorize(&self, caller: &Caller, query: &RequestBody) -> Result<(), Failure> {
        catch_panic(|| decode_permitted::<S>(caller, query).map(drop))
    }

    fn evaluate(&self, query: &RequestBody) -> Result<Evaluation, Failure> {
        catch_panic(|| run_query(self, &query.decode()?, query.format))
    }

    fn answer(&self, caller: &Caller, query: &RequestBody) -> Result<Evaluation, Failure> {
        catch_panic(|| run_query(self, &decode_permitted::<S>(caller, query)?, query.format))
    }

    fn ready(&self) -> Result<(), CheckError> {
        self.ready()
    }

    fn is_live(&self) -> bool {
        self.is_live()
    }

    fn barrier(&self) -> PendingRead {
        self.barrier()
    }

    fn applied_position(&self) -> LogPosition {
        self.applied_position()
    }

    fn changed_since(&self, position: LogPosition) -> PendingRead {
        self.changed_since(position)
    }

    fn cluster_time(&self) -> SystemTime {
        self.cluster_time_local()
    }

    fn subscribe(&self) -> Receiver<Event> {
        self.subscribe()
    }

    fn register_metrics(&self, registry: &mut Registry) {
        raft_replica::prometheus::register(registry, self);
    }

    fn announce_shutdown(&self) {
        self.announce_shutdown();
    }

    fn shutdown(&self) -> ExitReport {
        self.shutdown()
    }
}

fn judge<S: Service>(caller: &Caller, command: &S::Command) -> Result<(), Failure> {
    if !S::may_propose(caller, command) {
        return Err(Failure::new(Code::Forbidden, "this token may not send this command"));
    }
    S::check(command).map_err(|reason| Failure::new(Code::Refused, reason))
}

fn decode_permitted<S: Service>(caller: &Caller, query: &RequestBody) -> Result<S::Query, Failure> {
    let query = query.decode()?;
    if !S::may_query(caller, &query) {
        return Err(Failure::new(Code::Forbidden, "this token may not ask this query"));
    }
    Ok(query)
}

fn run_query<S: Service>(
    replica: &Replica<S>,
    query: &S::Query,
    format: Format,
) -> Result<Evaluation, Failure> {
    let read = replica.read_local(|state| catch_panic(|| Ok(state.query(query))));
    // The read fails only after a failure in `apply`, for which this query is not to blame.
    let answer = read.map_err(|_| Failure::stopping())?;
    encode_answer(&answer?, format)
}

fn encode_response<R: Serialize + DeserializeOwned>(
    mut pending: Pending<R>,
    format: Format,
    origin: Origin,
) -> impl Future<Output = Result<Committed<Vec<u8>>, Failure>> + Send {
    poll_fn(move |cx| {
        // Both polling `pending`, which decodes the response, and encoding the response run the
        // user's code. That code only runs once a response exists, so any failure in it is reported
        // below as `Applied::Yes`.
        let step = catch_panic(|| match Pin::new(&mut pending).poll(cx) {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Err(error)) => {
                if let (ProposeError::Stopped, Some(index)) = (&error, pending.index()) {
                    origin.log_failure(index);
                }
                Ok(Poll::Ready(Err(error.into())))
            }
            Poll::Ready(Ok(response)) => {
                let response = format.encode(&response)?;
                Ok(Poll::Ready(Ok(Committed { response, index: pending.index() })))
            }
        });
        step.unwrap_or_else(|failure| Poll::Ready(Err(failure.applied(Applied::Yes))))
    })
}

fn encode_answer(answer: &impl Serialize, format: Format) -> Result<Evaluation, Failure> {
    let message_pack = Format::MessagePack.encode(answer)?;
    let digest = Digest::of_message_pack(&message_pack).map_err(unencodable)?;
    let bytes = match format {
        Format::MessagePack => message_pack,
        Format::Json => format.encode(answer)?,
    };
    Ok(Evaluation { digest, bytes })
}

/// Runs the user's code, and converts a panic into a `Failure`. The server can safely continue
/// after the panic, because none of the code that is passed here can modify the replicated state.
fn catch_panic<T>(run: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
        Err(Failure::new(
            Code::Panicked,
            "the service has panicked; the server's log has the message",
        ))
    })
}
