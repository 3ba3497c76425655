//! The handle of a replica.

mod builder;
mod error;

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use raft_cluster::{Config, Pid};

use crate::applier::{Shared, assert_outside};
use crate::calls::{self, ReadProblem, Refusal};
use crate::engine::changes;
use crate::event::Event;
use crate::machine::StateMachine;
pub use crate::replica::builder::Builder;
use crate::replica::builder::addresses;
pub use crate::replica::error::{
    ProposeError, ReadError, ReconfigureError, StartError, TransferError,
};
use crate::status::{Role, Status};
use crate::threads::{Common, Input, Threads};

/// The largest command in bytes.
pub(crate) const MAX_COMMAND: usize = 8 << 20;

/// A server with a copy of the state machine.
///
/// All methods take `&self`, so threads can share a replica in an [`Arc`]. The server runs until
/// [`shutdown`](Self::shutdown) or until the handle is dropped.
///
/// The state machine, and closures that read it, must not call the replica. Such a call panics.
#[derive(Debug)]
#[must_use = "a replica stops when its handle is dropped"]
pub struct Replica<M: StateMachine> {
    machine: Arc<Shared<M>>,
    pub(crate) common: Arc<Common>,
    threads: Mutex<Option<Threads>>,
    events: Receiver<Event>,
    /// The configuration with which the server has started.
    config: Config,
    timeout: Duration,
    #[cfg(feature = "prometheus")]
    pub(crate) source: crate::prometheus::Source,
}

impl<M: StateMachine> Replica<M> {
    /// Starts server `pid` of the cluster with the default options.
    ///
    /// `folder` holds the log and the snapshots. It is created if it is missing. Each server needs its
    /// own. `machine` is the state before the first command. It is not replicated, so it must be the same on all
    /// servers and at every start. To load existing data, propose it as commands.
    ///
    /// This does not wait for a majority. But a server with an empty data folder first asks the others
    /// whether they know it, for at most two seconds. A new cluster begins once all listed servers run.
    /// After that, a majority is enough.
    ///
    /// # Errors
    ///
    /// [`StartError`] lists all causes.
    pub fn start(
        config: &Config,
        pid: Pid,
        folder: impl AsRef<Path>,
        machine: M,
    ) -> Result<Self, StartError> {
        Self::builder(config, pid, folder).start(machine)
    }

    /// Returns a builder, which sets the options of a server and starts it.
    pub fn builder(config: &Config, pid: Pid, folder: impl AsRef<Path>) -> Builder<M> {
        Builder::new(config, pid, folder.as_ref())
    }

    /// Proposes a command, and blocks until this server has applied it. Returns the response of
    /// [`StateMachine::apply`].
    ///
    /// This works on every server. The command is applied exactly once, whatever happens to leaders and
    /// connections. When this returns, a majority of the servers has the command on disk.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. After a timeout, the command is still under way.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes, ProposeError> {
        self.submit(command)?.wait(self.timeout)
    }

    /// Proposes a command without waiting for the response. Commands of one server are applied in the
    /// order of the calls.
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # use std::time::Duration;
    /// # fn example<M: StateMachine>(replica: &Replica<M>) -> Result<(), ProposeError> {
    /// let first = replica.submit("first")?;
    /// let second = replica.submit("second")?;
    /// let responses = [first, second].map(|pending| pending.wait(Duration::from_secs(10)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// `Busy`, `TooLarge` or `Stopped`. Nothing was proposed then. If the server is busy, wait for an
    /// earlier command before you repeat the call.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn submit(&self, command: impl Into<Bytes>) -> Result<Pending, ProposeError> {
        assert_outside();
        let command = command.into();
        if command.len() > MAX_COMMAND {
            return Err(ProposeError::TooLarge { size: command.len(), limit: MAX_COMMAND });
        }
        let (pending, must_wake) =
            self.common.submissions.submit(command).map_err(|refusal| match refusal {
                Refusal::Busy => ProposeError::Busy,
                Refusal::Ended => ProposeError::Stopped,
            })?;
        self.wake(must_wake);
        Ok(Pending(pending))
    }

    /// Reads the state. The closure sees every command that was answered before this call, on any server.
    ///
    /// This waits until the leader has confirmed that it still leads, but writes nothing to disk. The
    /// closure runs in this thread. No command is applied meanwhile, so it should be quick.
    ///
    /// # Errors
    ///
    /// If no leader answers within the timeout of the [builder](Builder::timeout), or if the server has
    /// stopped.
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        assert_outside();
        let (group, must_wake) = self.common.reads.begin();
        self.wake(must_wake);
        self.common.reads.wait(group, self.timeout).map_err(|problem| match problem {
            ReadProblem::TimedOut => ReadError::TimedOut,
            ReadProblem::Ended => ReadError::Stopped,
        })?;
        Ok(self.machine.read(read))
    }

    /// Reads the copy of this server at once. It can be behind, by about a heartbeat or by as long as the
    /// server is cut off. After a start, it has the first state until the server has read its data folder and
    /// heard the leader. The call blocks while the state machine applies commands or restores a snapshot.
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn read_local<R>(&self, read: impl FnOnce(&M) -> R) -> R {
        self.machine.read(read)
    }

    /// Makes another server the leader, for example before maintenance. Works on every server.
    ///
    /// # Errors
    ///
    /// If the server does not lead within a second. The old leader then continues.
    pub fn transfer_leadership(&self, to: Pid) -> Result<(), TransferError> {
        const PATIENCE: Duration = Duration::from_secs(1);
        const POLL: Duration = Duration::from_millis(10);
        assert_outside();
        let _ = self.common.inputs.send(Input::TransferLeadership(to));
        for _ in 0..PATIENCE.as_millis() / POLL.as_millis() {
            let status = self.status();
            match status.leader {
                Some(leader) if leader == to => return Ok(()),
                _ if status.role == Role::Stopped => return Err(TransferError::Stopped),
                _ => std::thread::sleep(POLL),
            }
        }
        Err(TransferError::TimedOut { to })
    }

    /// Makes the cluster consist of the servers in this configuration. Works on every server, while the
    /// cluster works.
    ///
    /// The servers change one after the other. New ones first get the whole state. Start each of them with
    /// an empty data folder and the new configuration, before or after this call.
    ///
    /// At least one server must stay. To replace all of them, call this twice.
    ///
    /// The members are part of the replicated state. So the configuration files of the other servers do not
    /// matter for this. Update them too, since a server finds the others by its file when it starts.
    ///
    /// # Errors
    ///
    /// After [`TimedOut`](ReconfigureError::TimedOut), the change continues if the cluster had a leader when you
    /// called this. Call this again to wait longer.
    pub fn reconfigure(&self, config: &Config) -> Result<(), ReconfigureError> {
        let has_keys =
            |config: &Config| config.pids().iter().any(|&pid| config.public_key(pid).is_some());
        if config.cluster() != self.config.cluster() || has_keys(config) != has_keys(&self.config) {
            return Err(ReconfigureError::OtherCluster);
        }
        // If this server does not know the last change yet, it would take that for a competing one.
        self.read(|_| ()).map_err(|error| match error {
            ReadError::TimedOut => ReconfigureError::TimedOut,
            ReadError::Stopped => ReconfigureError::Stopped,
        })?;
        let (reply, result) = bounded(1);
        let _ = self.common.inputs.send(Input::Reconfigure(addresses(config), reply));
        match result.recv_timeout(self.timeout) {
            Ok(Ok(())) => Ok(()),
            Err(RecvTimeoutError::Timeout) => Err(ReconfigureError::TimedOut),
            Err(RecvTimeoutError::Disconnected) if self.common.has_ended() => {
                Err(ReconfigureError::Stopped)
            }
            Ok(Err(changes::Refusal::NobodyStays)) => Err(ReconfigureError::NobodyStays),
            Ok(Err(changes::Refusal::Replaced)) | Err(RecvTimeoutError::Disconnected) => {
                Err(ReconfigureError::Replaced)
            }
        }
    }

    /// Returns the state of this server. Its `Display` says in words why the cluster makes no progress.
    pub fn status(&self) -> Status {
        assert_outside();
        self.common.status()
    }

    /// Returns the channel of events, such as changes of the leader. It ends when the server stops, also
    /// by itself. [`status`](Self::status) then says why.
    ///
    /// ```no_run
    /// # fn example<M: raft_replica::StateMachine>(replica: &raft_replica::Replica<M>) {
    /// for event in replica.events() {
    ///     println!("{event}");
    /// }
    /// eprintln!("{}", replica.status()); // such as "stopped: the log cannot be written: ..."
    /// # }
    /// ```
    pub fn events(&self) -> &Receiver<Event> {
        &self.events
    }

    /// Stops the server, and waits until it has ended. A leader hands over first, for at most half a
    /// second. Later calls fail with `Stopped`.
    ///
    /// If the disk or the state machine hangs, this returns after three seconds, and the report says so. The
    /// data folder stays locked until the blocked thread ends.
    ///
    /// Dropping the replica does the same.
    pub fn shutdown(&self) -> Report {
        assert_outside();
        self.stop();
        Report { failure: self.common.failure.get().map(ToString::to_string) }
    }

    fn stop(&self) {
        let _ = self.common.inputs.send(Input::Stop);
        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Err(failure)) = threads.take().map(Threads::join) {
            self.common.fail(failure);
        }
    }

    fn wake(&self, must_wake: bool) {
        if must_wake {
            // If the engine has ended, so have all calls.
            let _ = self.common.inputs.send(Input::Wake);
        }
    }
}

impl<M: StateMachine> Drop for Replica<M> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// How a server has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Why the server had stopped by itself before, such as a disk that failed, or which thread has not ended.
    pub failure: Option<String>,
}

/// A proposed command. Dropping it cancels nothing.
#[derive(Debug)]
#[must_use = "the response is lost if this is dropped"]
pub struct Pending(calls::Pending);

impl Pending {
    /// Blocks until this server has applied the command, and returns the response.
    ///
    /// # Errors
    ///
    /// [`TimedOut`](ProposeError::TimedOut) gives the pending command back. [`Stopped`](ProposeError::Stopped)
    /// means that the server has stopped, and the command may have been applied.
    pub fn wait(self, timeout: Duration) -> Result<Bytes, ProposeError> {
        assert_outside();
        match self.0.wait(timeout) {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(ProposeError::Stopped),
            Err(pending) => Err(ProposeError::TimedOut(Self(pending))),
        }
    }
}
