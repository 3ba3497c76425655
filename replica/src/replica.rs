//! The handle of a replica.

pub mod admin;
mod builder;
mod error;
mod operator;
mod pending;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use parking_lot::Mutex;
use raft_cluster::{Config, Pid};

pub use self::builder::Builder;
pub use self::error::{ProposeError, ReadError, StartError, TransferError};
use self::operator::Operator;
pub use self::pending::Pending;
#[cfg(feature = "testing")]
pub(crate) use self::pending::into_result;
use crate::backup::{BackupError, BackupInfo};
use crate::engine::Question;
use crate::event::Event;
use crate::machine::{SharedMachine, SpaceUse, StateMachine, assert_outside, encode_command};
use crate::runtime::{DropOnLargeStack, Rejection, Shared, SnapshotError, Threads};
use crate::status::{CheckError, ClusterStatus, Plan, ReconfigureError, Status};

/// The largest command in bytes.
pub(crate) const MAX_COMMAND: usize = 8 << 20;

/// For how many election timeouts [`Replica::wait_for`] waits for its last read.
const LAST_READ: u32 = 2;

/// A server with a copy of the state machine.
///
/// All methods take `&self`, so threads can share a replica in an [`Arc`]. The server runs until
/// [`shutdown`](Self::shutdown) or until the handle is dropped.
///
/// The state machine, and closures that read it, must not call the replica. Such a call panics.
#[derive(Debug)]
#[must_use = "a replica stops when its handle is dropped"]
pub struct Replica<M: StateMachine> {
    machine: Arc<SharedMachine<M>>,
    pub(crate) shared: Arc<Shared>,
    threads: Mutex<Option<Threads>>,
    /// The configuration with which the server has started.
    config: Config,
    timeout: Duration,
    #[cfg(feature = "prometheus")]
    pub(crate) metrics: (raft_cluster::Monitor, std::path::PathBuf),
    /// The last field, so it drops the last reference. A deep state would overflow the stack of the caller.
    _last_reference: DropOnLargeStack<Arc<SharedMachine<M>>>,
}

impl<M: StateMachine> Replica<M> {
    /// Starts server `pid` of the cluster with the default options.
    ///
    /// `directory` holds the log and the snapshots. It is created if it is missing. Each server needs its
    /// own. `machine` is the state before the first command. It is not replicated, so it must be the same on all
    /// servers and at every start. To load existing data, propose it as commands.
    ///
    /// This does not wait for the other servers. A new cluster begins once all listed servers run. After that, a
    /// majority is enough. If the directory of a member is empty or damaged, the server rejoins by itself.
    ///
    /// # Errors
    ///
    /// [`StartError`] lists all causes.
    pub fn start(
        config: &Config,
        pid: Pid,
        directory: impl AsRef<Path>,
        machine: M,
    ) -> Result<Self, StartError> {
        Self::builder(config, pid, directory).start(machine)
    }

    /// Returns a builder, which sets the options of a server and starts it.
    pub fn builder(config: &Config, pid: Pid, directory: impl AsRef<Path>) -> Builder<M> {
        Builder::new(config, pid, directory.as_ref())
    }

    /// Proposes a command, and blocks until this server has applied it. Returns the response of
    /// [`StateMachine::apply`].
    ///
    /// This works on every server. The command is applied exactly once, whatever happens to leaders and
    /// connections. When this returns, a majority of the voters has the command on disk.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. After a timeout, the command is still under way.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn propose(&self, command: M::Command) -> Result<M::Response, ProposeError<M::Response>> {
        self.submit(command)?.wait(self.timeout)
    }

    /// Proposes a command without waiting for the response. Commands of one server are applied in the
    /// order of the calls.
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # use std::time::Duration;
    /// # fn example<M: StateMachine<Command = u64>>(replica: &Replica<M>) -> Result<(), ProposeError<M::Response>> {
    /// let first = replica.submit(1)?;
    /// let second = replica.submit(2)?;
    /// let responses = [first, second].map(|pending| pending.wait(Duration::from_secs(10)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// `Busy`, `NoSpace`, `Diverged`, `TooLarge`, `InvalidCommand` or `Stopped`. Nothing was proposed then. If the server is busy,
    /// wait for an earlier command before you repeat the call.
    ///
    /// A command that still waits in this server can get `NoSpace` later, instead of its response. Later commands may
    /// be applied without it.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    #[expect(clippy::needless_pass_by_value, reason = "the command moves to the state machine")]
    pub fn submit(
        &self,
        command: M::Command,
    ) -> Result<Pending<M::Response>, ProposeError<M::Response>> {
        assert_outside();
        let space_use = SpaceUse::of::<M>(&command);
        let command = encode_command::<M>(&command)
            .map_err(|error| ProposeError::InvalidCommand(error.to_string()))?;
        let size = command.content_size();
        if size > MAX_COMMAND {
            return Err(ProposeError::TooLarge { size, limit: MAX_COMMAND });
        }
        match self.shared.commands.submit(command, space_use) {
            Ok(claim) => Ok(Pending::new(claim)),
            Err(Rejection::Busy) => Err(ProposeError::Busy),
            Err(Rejection::Refused(refusal)) => Err(refusal.into()),
            Err(Rejection::Stopped) => Err(ProposeError::Stopped),
        }
    }

    /// Reads the state. The closure sees every command that was answered before this call, on any server.
    ///
    /// This waits until the leader has confirmed that it still leads, but writes nothing to disk. The
    /// closure runs in this thread. No command is applied meanwhile, so it should be quick.
    ///
    /// # Errors
    ///
    /// If the [timeout](Builder::timeout) passes without a leader or while `apply` hangs. Also if the server has
    /// stopped, or has [diverged](crate::Problem::Diverged).
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        self.read_within(self.timeout, read)
    }

    fn read_within<R>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&M) -> R,
    ) -> Result<R, ReadError> {
        let begun = Instant::now();
        self.catch_up(timeout)?;
        Ok(self.machine.read(timeout.saturating_sub(begun.elapsed()), read)?)
    }

    /// Blocks until a closure finds something in the state, and returns that.
    ///
    /// The closure first runs as in [`read`](Self::read), and again whenever this server's copy has changed. It may
    /// not see each intermediate state, so look for something that stays, such as a later revision.
    ///
    /// Two runs are at least 0.1 ms apart for each other thread that waits. So many waiters do not starve the commands.
    ///
    /// ```no_run
    /// # use raft_replica::{ReadError, Replica, StateMachine};
    /// # use std::time::Duration;
    /// # fn example<M: StateMachine + AsRef<[String]>>(replica: &Replica<M>) -> Result<(), ReadError> {
    /// let first_job = replica.wait_for(Duration::from_secs(60), |jobs| jobs.as_ref().first().cloned())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// When the timeout has passed, this makes one more linearizable read, for at most two
    /// [election timeouts](Builder::election_timeout). If that finds nothing, the error is
    /// [`NotFound`](ReadError::NotFound). If the read is not confirmed, it is [`TimedOut`](ReadError::TimedOut). So a
    /// server that is cut off never reports that nothing has changed. `Duration::MAX` waits without a limit.
    ///
    /// The call also fails if the server stops, or has [diverged](crate::Problem::Diverged).
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn wait_for<R>(
        &self,
        timeout: Duration,
        mut find: impl FnMut(&M) -> Option<R>,
    ) -> Result<R, ReadError> {
        match self.watch(timeout, &mut find) {
            Err(ReadError::TimedOut) => {}
            result => return result,
        }
        // The copy may have fallen behind while this server has watched it.
        let last_read = self.shared.settings().election_timeouts(LAST_READ);
        self.read_within(last_read, find)?.ok_or(ReadError::NotFound)
    }

    /// Runs a closure after a linearizable read, and then after each change of this server's copy.
    fn watch<R>(
        &self,
        timeout: Duration,
        mut find: impl FnMut(&M) -> Option<R>,
    ) -> Result<R, ReadError> {
        let begun = Instant::now();
        let left = || timeout.saturating_sub(begun.elapsed());
        self.catch_up(timeout)?;
        loop {
            let seen = self.shared.changes.count();
            if self.shared.has_stopped() {
                return Err(ReadError::Stopped);
            }
            if self.shared.reads.are_refused() {
                return Err(ReadError::Diverged);
            }
            if let Some(found) = self.machine.read(left(), &mut find)? {
                return Ok(found);
            }
            if left().is_zero() || !self.shared.changes.wait(seen, left()) {
                return Err(ReadError::TimedOut);
            }
        }
    }

    /// Begins a linearizable read without blocking. When the result is ready, [`read_local`](Self::read_local) sees
    /// every command that was answered before this call.
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # async fn example<M: StateMachine + Clone>(replica: &Replica<M>) -> Result<(), ProposeError<()>> {
    /// replica.barrier().await?;
    /// let state = replica.read_local(|state| state.clone());
    /// # Ok(())
    /// # }
    /// ```
    pub fn barrier(&self) -> Pending<()> {
        Pending::new(self.shared.reads.submit())
    }

    fn catch_up(&self, timeout: Duration) -> Result<(), ReadError> {
        self.barrier().wait(timeout).map_err(|error| match error {
            ProposeError::TimedOut(_) => ReadError::TimedOut,
            ProposeError::Diverged => ReadError::Diverged,
            _ => ReadError::Stopped,
        })
    }

    /// Reads the copy of this server at once. It can be behind, by some milliseconds or by as long as the
    /// server is cut off. After a start, it has the first state until the server has read its data directory and
    /// heard the leader. The call blocks while the state machine applies commands or restores a snapshot.
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    /// Also panics after `apply` or `restore` has failed halfway, as a poisoned lock does.
    #[expect(clippy::expect_used, reason = "a half-changed state must not be read")]
    pub fn read_local<R>(&self, read: impl FnOnce(&M) -> R) -> R {
        self.machine
            .read(Duration::MAX, read)
            .expect("the state machine has failed; see the status")
    }

    /// Makes another server the leader, for example before maintenance. Works on every server.
    ///
    /// # Errors
    ///
    /// If the server does not lead within the [timeout](Builder::timeout). The old leader then continues.
    pub fn transfer_leadership(&self, to: Pid) -> Result<(), TransferError> {
        self.operator().transfer_leadership(to)
    }

    /// Makes the cluster consist of the servers in this configuration. Works on every server, while the
    /// cluster works.
    ///
    /// The servers change one after the other. New ones first get the whole state. Start each of them with
    /// the new configuration and [`join_only`](Builder::join_only), before or after this call. It returns `Ok`
    /// when the members are as listed. Keys that the configuration no longer has are revoked for good.
    ///
    /// A server with `"voter": false` is a permanent learner. Change that field to promote or demote a member.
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
        self.operator().reconfigure(config)
    }

    /// Returns the steps that [`reconfigure`](Self::reconfigure) would take, and changes nothing. The plan assumes that
    /// the new servers start, and that no member fails or recovers.
    ///
    /// # Errors
    ///
    /// If `reconfigure` would refuse the configuration, or if the [timeout](Builder::timeout) passes without a leader.
    pub fn plan(&self, config: &Config) -> Result<Plan, ReconfigureError> {
        self.operator().plan(config)
    }

    /// Writes a [backup](crate::backup) with every command that was answered before this call. Works on every server.
    ///
    /// This thread copies the latest snapshot and the entries after it. A slow or blocked writer does not delay the
    /// server.
    ///
    /// ```no_run
    /// # fn example<M: raft_replica::StateMachine>(replica: &raft_replica::Replica<M>) -> Result<(), Box<dyn std::error::Error>> {
    /// let file = std::fs::File::create_new("orders.backup")?;
    /// replica.backup(&file)?;
    /// file.sync_all()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the [timeout](Builder::timeout) passes without a leader, if the snapshot is unreadable, or if a write fails.
    /// Discard the output then.
    pub fn backup(&self, to: impl Write) -> Result<BackupInfo, BackupError> {
        assert_outside();
        self.shared.backup(to, self.timeout)
    }

    /// Takes a snapshot of this server now, and returns the index of its last entry. This needs no leader.
    ///
    /// Servers take snapshots by themselves. An extra one shortens the next restart.
    ///
    /// # Errors
    ///
    /// If the snapshot fails, or takes longer than the [timeout](Builder::timeout).
    pub fn snapshot(&self) -> Result<u64, SnapshotError> {
        assert_outside();
        self.shared.snapshot(self.timeout)
    }

    /// Returns the state of this server. Its `Display` says in words why the cluster makes no progress.
    pub fn status(&self) -> Status {
        assert_outside();
        self.shared.status()
    }

    /// Asks all members for their state. Returns `None` if this server has stopped.
    ///
    /// This needs no leader. It waits up to four election timeouts for members that are silent or behind.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        self.operator().cluster_status()
    }

    /// Checks that this server has its listed role, and has applied all that was committed before this call.
    ///
    /// # Errors
    ///
    /// If the leader and a majority do not confirm that within four election timeouts.
    pub fn ready(&self) -> Result<(), CheckError> {
        self.operator().check(Question::Ready)
    }

    /// Checks that the other voters keep a majority without this server. The answer reserves nothing, so check and stop
    /// one server at a time.
    ///
    /// # Errors
    ///
    /// If too few of the others write and apply a new entry within four election timeouts.
    pub fn can_stop(&self) -> Result<(), CheckError> {
        self.operator().check(Question::CanStop)
    }

    fn operator(&self) -> Operator<'_> {
        assert_outside();
        Operator { shared: &self.shared, config: &self.config, timeout: self.timeout }
    }

    /// Returns a new channel of events. It begins with the current leader and members, if they are known. It ends
    /// when the server stops, also by itself. [`status`](Self::status) then says why.
    ///
    /// ```no_run
    /// # fn example<M: raft_replica::StateMachine>(replica: &raft_replica::Replica<M>) {
    /// for event in replica.events() {
    ///     println!("{event}");
    /// }
    /// eprintln!("{}", replica.status()); // such as "stopped: the log cannot be written: ..."
    /// # }
    /// ```
    pub fn events(&self) -> Receiver<Event> {
        self.shared.events.subscribe()
    }

    /// Stops the server, and waits until it has ended. A leader first transfers its leadership, for at
    /// most one election timeout. Later calls fail with `Stopped`.
    ///
    /// If the disk or the state machine hangs, this returns three seconds later, and the report says so. The
    /// data directory stays locked until the blocked thread ends.
    ///
    /// Dropping the replica does the same.
    pub fn shutdown(&self) -> Report {
        assert_outside();
        *self.threads.lock() = None;
        Report { failure: self.shared.failure().map(ToString::to_string) }
    }
}

/// How a server has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Why the server had stopped by itself before, such as a disk that failed, or which thread has not ended.
    pub failure: Option<String>,
}
