//! Hides the user's types from the HTTP layer.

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

use crate::any_service::AnyService;
use crate::caller::Caller;
use crate::digest::Digest;
use crate::failure::{Applied, Code, Failure};
use crate::format::{Format, Payload, unencodable};

/// A replica whose commands, queries and results are bytes. No method panics.
///
/// [`submit`](Self::submit), its future, and the methods that take a query run the user's code.
/// They and [`ready`](Self::ready) must not run on a worker of the async runtime.
pub(crate) trait Backend: Send + Sync {
    /// Decodes, checks and proposes a command.
    fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: &Payload,
    ) -> Result<Submitted, Failure>;

    /// Checks that a caller may ask a query. This is a separate step, because watchers share an evaluation.
    fn authorize(&self, caller: &Caller, query: &Payload) -> Result<(), Failure>;

    /// Answers a query from this server's copy.
    fn evaluate(&self, query: &Payload) -> Result<Evaluation, Failure>;

    /// Authorizes and evaluates a plain query, and decodes it only once.
    fn answer(&self, caller: &Caller, query: &Payload) -> Result<Evaluation, Failure>;

    fn ready(&self) -> Result<(), CheckError>;

    fn is_live(&self) -> bool;

    fn barrier(&self) -> PendingRead;

    fn applied_position(&self) -> LogPosition;

    fn changed_since(&self, position: LogPosition) -> PendingRead;

    /// Returns this server's estimate, which is current after a command or a barrier.
    fn cluster_time(&self) -> SystemTime;

    fn subscribe(&self) -> Receiver<Event>;

    fn register_metrics(&self, registry: &mut Registry);

    fn announce_shutdown(&self);

    fn shutdown(&self) -> ExitReport;
}

/// The future response to a command, in the format of that command.
pub(crate) type Submitted =
    Pin<Box<dyn Future<Output = Result<Committed<Vec<u8>>, Failure>> + Send>>;

/// The response to a command, and its place in the log.
#[derive(Debug)]
pub(crate) struct Committed<T> {
    pub response: T,
    /// The `Entry::index`, unless this server took the response from a snapshot.
    pub index: Option<u64>,
}

/// The answer to a query, in the format of that query.
#[derive(Debug)]
pub(crate) struct Evaluation {
    pub digest: Digest,
    pub bytes: Vec<u8>,
}

/// The request that a command came from. The log of the cluster does not record callers.
struct Origin {
    caller: Caller,
    id: Option<RequestId>,
}

impl Origin {
    /// Names the caller of a command that stopped the server, so that the operator can revoke its token.
    fn log_failure(&self, index: u64) {
        tracing::error!(
            caller = self.caller.name(),
            request_id = self.id.map(field::display),
            index = %index,
            "`apply` failed at the command of this request"
        );
    }
}

impl<S: AnyService> Backend for Replica<S> {
    fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: &Payload,
    ) -> Result<Submitted, Failure> {
        let pending = catch_panic(|| {
            let owner = caller.name().unwrap_or_default();
            self.submit_as(owner, id, &command.decode()?, |command| judge::<S>(caller, command))
        })?;
        let origin = Origin { caller: caller.clone(), id };
        Ok(Box::pin(encode_response(pending, command.format, origin)))
    }

    fn authorize(&self, caller: &Caller, query: &Payload) -> Result<(), Failure> {
        catch_panic(|| decode_permitted::<S>(caller, query).map(drop))
    }

    fn evaluate(&self, query: &Payload) -> Result<Evaluation, Failure> {
        catch_panic(|| run_query(self, &query.decode()?, query.format))
    }

    fn answer(&self, caller: &Caller, query: &Payload) -> Result<Evaluation, Failure> {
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

fn judge<S: AnyService>(caller: &Caller, command: &S::Command) -> Result<(), Failure> {
    if !S::may_propose(caller, command) {
        return Err(Failure::new(Code::Forbidden, "this token may not send this command"));
    }
    S::check(command).map_err(|reason| Failure::new(Code::Refused, reason))
}

fn decode_permitted<S: AnyService>(caller: &Caller, query: &Payload) -> Result<S::Query, Failure> {
    let query = query.decode()?;
    if !S::may_query(caller, &query) {
        return Err(Failure::new(Code::Forbidden, "this token may not ask this query"));
    }
    Ok(query)
}

fn run_query<S: AnyService>(
    replica: &Replica<S>,
    query: &S::Query,
    format: Format,
) -> Result<Evaluation, Failure> {
    let read = replica.read_local(|view| catch_panic(|| S::query(view, query)));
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
        // The user's code runs only once there is a response: the poll decodes it.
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

/// Runs the user's code. It cannot modify the state, so a panic leaves nothing half changed.
fn catch_panic<T>(run: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
        Err(Failure::new(
            Code::Panicked,
            "the service has panicked; the server's log has the message",
        ))
    })
}
