//! The handle of a replica.

pub mod admin;
mod builder;
mod error;
mod operator;
mod pending;
mod pending_read;
mod start;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, Write};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, thread};

use crossbeam_channel::Receiver;
use raft_cluster::{Config, Pid};
use serde::de::DeserializeOwned;

pub use self::builder::Builder;
pub use self::error::{ReadError, StartError, TransferError};
use self::operator::Operator;
#[cfg(feature = "testing")]
pub(crate) use self::pending::into_result;
pub use self::pending::{Pending, ProposeError};
pub use self::pending_read::PendingRead;
use self::start::BoxedRunning;
pub(crate) use self::start::Running;
use crate::RequestId;
use crate::backup::{BackupError, BackupInfo};
use crate::engine::{MAX_COMMAND, Question};
use crate::entry::OpenBatch;
use crate::event::Event;
use crate::id::Index;
use crate::machine::{
    SharedMachine, SpaceUse, StateMachine, assert_outside, encode_command, encode_item, encode_once,
};
use crate::position::LogPosition;
use crate::runtime::{Rejection, SnapshotError, large_stack_thread};
use crate::status::{CheckError, ClusterStatus, Plan, ReconfigureError, Status};
use crate::timestamp::Timestamp;

/// For how many election timeouts [`Replica::wait_for`] waits for its last read.
const LAST_READ: u32 = 2;

/// A running server of a cluster, with its own copy of the state machine.
///
/// All methods take `&self`, so threads can share a replica in an [`Arc`]. The server runs until
/// [`shutdown`](Self::shutdown) or until the handle is dropped.
///
/// The state machine, and closures that read it, must not call the replica. Such a call could
/// deadlock, so it panics instead.
#[must_use = "a replica stops when its handle is dropped"]
pub struct Replica<M: StateMachine> {
    /// This must be the first field. Fields are dropped in order, so `running` then holds the last
    /// reference to the state, and can drop it on a large stack.
    machine: Arc<SharedMachine<M>>,
    running: BoxedRunning,
}

impl<M: StateMachine> Replica<M> {
    /// Proposes a command, and blocks until this server has applied it. Returns the response of
    /// [`StateMachine::apply`].
    ///
    /// This works on every server. A leader change or a broken connection neither loses the command
    /// nor applies it twice. When this returns a response, the command is on the disks of a
    /// majority of the voters.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. Propose the command again only if the error says that it [cannot have
    /// been applied](ProposeError::may_have_been_applied). After a timeout, for example, the
    /// command is still in flight. `Busy` is safe to retry, so this loop waits until an overload
    /// has passed:
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # use std::{thread, time::Duration};
    /// # fn example<M: StateMachine>(replica: &Replica<M>, command: M::Command) -> Result<(), ProposeError<M::Response>> {
    /// let response = loop {
    ///     match replica.propose(&command) {
    ///         Err(ProposeError::Busy) => thread::sleep(Duration::from_millis(100)),
    ///         result => break result?,
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn propose(&self, command: &M::Command) -> Result<M::Response, ProposeError<M::Response>> {
        self.submit(command)?.wait(self.running().timeout)
    }

    /// Proposes a command without waiting for the response. The commands that are submitted on one
    /// server are applied in the order of the calls.
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # use std::time::Duration;
    /// # fn example<M: StateMachine<Command = u64>>(replica: &Replica<M>) -> Result<(), ProposeError<M::Response>> {
    /// let first = replica.submit(&1)?;
    /// let second = replica.submit(&2)?;
    /// let responses = [first, second].map(|pending| pending.wait(Duration::from_secs(10)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns `Busy`, `NoSpace`, `Diverged`, `TooLarge`, `InvalidCommand` or `Stopped`. In all
    /// these cases, nothing was proposed, although
    /// [`may_have_been_applied`](ProposeError::may_have_been_applied) is true for any `Stopped`.
    /// After `Busy`, wait for the response to an earlier command before you repeat the call.
    ///
    /// Even after this call has succeeded, a command that has not left this server's queue can
    /// still fail with `Busy` or `NoSpace`. Its [`Pending`] then returns that error, and commands
    /// that were submitted later may be applied without it.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn submit(
        &self,
        command: &M::Command,
    ) -> Result<Pending<M::Response>, ProposeError<M::Response>> {
        assert_outside();
        let space_use = SpaceUse::of::<M>(command);
        let command = encode_command::<M>(command).map_err(ProposeError::invalid)?;
        self.enqueue(command, space_use)
    }

    /// Proposes a command as [`propose`](Self::propose) does, but makes retries idempotent: the
    /// cluster applies at most one command for each request id. A client that gets no response can
    /// retry the command with the same id, on any server, and then gets the outcome of the first
    /// attempt.
    ///
    /// ```no_run
    /// # use raft_replica::{Replica, RequestId, StateMachine};
    /// # fn example<M>(one: &Replica<M>, two: &Replica<M>) -> Result<(), Box<dyn std::error::Error>>
    /// # where M: StateMachine<Command = u64, Response = u64> {
    /// let id = RequestId::new(); // the client makes it, and sends it with each attempt
    /// let first = one.propose_once(id, &5)?;
    /// let second = two.propose_once(id, &5)?; // adds nothing
    /// assert_eq!(first, second);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Limits
    ///
    /// The cluster remembers the 262,144 ids with the latest timestamps. It keeps their responses
    /// for a day, up to 32 MiB in total. The ids and the responses are part of each snapshot. A
    /// retry with an id that the cluster has forgotten is refused, however late it arrives, so its
    /// command is never applied twice.
    ///
    /// An id contains a timestamp, which may be at most 2 s ahead of the cluster's time. The oldest
    /// ids are forgotten first, so an id from a client with a slow clock expires earlier, and on a
    /// busy cluster it may be expired on arrival. A client with a wrong clock can take the time for
    /// its ids from [`cluster_time`](Self::cluster_time).
    ///
    /// A cluster that [starts from a backup](crate::backup::restore) knows the ids in that backup.
    /// A [reset](crate::backup::RestoreTime::Reset) of its time makes it forget the ids whose
    /// timestamps are then in the future. If the restore [drops
    /// commands](crate::backup::RestoreOptions::before), their ids expire.
    ///
    /// # Errors
    ///
    /// Returns the errors of `propose`, and also [`Reused`](ProposeError::Reused),
    /// [`Expired`](ProposeError::Expired), [`AlreadyApplied`](ProposeError::AlreadyApplied) and
    /// [`WrongClock`](ProposeError::WrongClock).
    ///
    /// The check for `Reused` is lenient, because it must never refuse an honest retry, even one
    /// that passes through a version of the program that adds a field. It compares a digest that
    /// ignores the order within maps, sequences and tuples, and all values that are `None`. It
    /// therefore mistakes `Transfer(2, 1)` for a retry of `Transfer(1, 2)`, and `Close(None)` for a
    /// retry of `Open(None)`. Under the same id, such a command is not applied, and gets the
    /// response of the first one. So give each command its own id, and do not rely on this check.
    ///
    /// **An error says nothing about other attempts**, apart from `NotUpgraded`, `InvalidResponse`,
    /// `AlreadyApplied` and `Reused`. For example, a retry can get `NoSpace` although the first
    /// attempt was applied, so keep the id until you have a response.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn propose_once(
        &self,
        id: RequestId,
        command: &M::Command,
    ) -> Result<M::Response, ProposeError<M::Response>> {
        self.submit_once(id, command)?.wait(self.running().timeout)
    }

    /// Proposes a command as [`propose_once`](Self::propose_once) does, without waiting for the
    /// response.
    ///
    /// # Errors
    ///
    /// As for [`submit`](Self::submit). The id counts as 33 bytes towards the size limit of the
    /// command.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn submit_once(
        &self,
        id: RequestId,
        command: &M::Command,
    ) -> Result<Pending<M::Response>, ProposeError<M::Response>> {
        assert_outside();
        let space_use = SpaceUse::of::<M>(command);
        let command = encode_once::<M>(None, id, command).map_err(ProposeError::invalid)?;
        self.enqueue(command, space_use)
    }

    /// Submits a command on behalf of a client, after validating it with `check`. This works like
    /// [`submit_once`](Self::submit_once), or without an id like [`submit`](Self::submit).
    ///
    /// `check` sees exactly the value that `apply` will get, which is the command after it has been
    /// [encoded and decoded](crate::StateMachine#encoding).
    ///
    /// The id belongs to the `owner` of its first attempt, such as the name of an authenticated
    /// user. An attempt by another owner, or without an owner, gets
    /// [`Reused`](ProposeError::Reused) even if its command is the same. Use the same owner for all
    /// retries, because that error does not mean that the first attempt failed. Owners are compared
    /// by a cryptographic hash, so a client cannot choose a name that is mistaken for another
    /// client's.
    ///
    /// # Errors
    ///
    /// As for `submit_once`, or the error of `check`, in which case nothing was proposed.
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn submit_as<E: From<ProposeError<M::Response>>>(
        &self,
        owner: &str,
        id: Option<RequestId>,
        command: &M::Command,
        check: impl FnOnce(&M::Command) -> Result<(), E>,
    ) -> Result<Pending<M::Response>, E> {
        assert_outside();
        let mut verdict = Ok(());
        let batch = encode_item::<M>(Some(owner), id, command, |decoded| verdict = check(decoded));
        let batch = batch.map_err(ProposeError::invalid)?;
        verdict?;
        Ok(self.enqueue(batch, SpaceUse::of::<M>(command))?)
    }

    /// Returns the [time of the log](crate::Entry::time), which is the cluster's clock. The call
    /// first performs a linearizable read, so that the result is up to date. It writes nothing to
    /// disk.
    ///
    /// A request id with this time is accepted even if the client's clock, or the time of the log,
    /// is wrong.
    ///
    /// ```no_run
    /// # use raft_replica::{ReadError, Replica, RequestId, StateMachine};
    /// # fn example<M: StateMachine>(replica: &Replica<M>) -> Result<(), ReadError> {
    /// let id = RequestId::at(replica.cluster_time()?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    ///
    /// # Panics
    ///
    /// Panics if the state machine calls this.
    pub fn cluster_time(&self) -> Result<SystemTime, ReadError> {
        self.catch_up(self.running().timeout)?;
        Ok(self.cluster_time_local())
    }

    /// Returns this server's estimate of the [time of the log](crate::Entry::time), without
    /// blocking. Call it after a command or a [`barrier`](Self::barrier), because a server that is
    /// cut off or just started may be far behind.
    ///
    /// The estimate is at least the time of the last entry. Between entries it advances, but not
    /// beyond this server's wall clock or the time that the leader has reached, so it is a lower
    /// bound for the time of the next entry.
    pub fn cluster_time_local(&self) -> SystemTime {
        Timestamp(self.running().shared.cluster_time.load(Ordering::Relaxed)).to_system_time()
    }

    fn enqueue<R: DeserializeOwned>(
        &self,
        command: OpenBatch,
        space_use: SpaceUse,
    ) -> Result<Pending<R>, ProposeError<R>> {
        let size = command.content_size();
        if size > MAX_COMMAND {
            return Err(ProposeError::TooLarge { size, limit: MAX_COMMAND });
        }
        match self.running().shared.commands.submit(command, space_use) {
            Ok(claim) => Ok(Pending::new(claim)),
            Err(Rejection::Busy) => Err(ProposeError::Busy),
            Err(Rejection::Refused(refusal)) => Err(refusal.into()),
            Err(Rejection::Stopped) => Err(ProposeError::Stopped),
        }
    }

    /// Reads the state. The closure sees every command that was answered before this call, on any
    /// server.
    ///
    /// The read is linearizable: it waits for the leader to confirm that it still leads, but writes
    /// nothing to disk. The closure runs in the calling thread. Keep it quick, because the state
    /// machine applies no commands while the closure runs.
    ///
    /// # Errors
    ///
    /// Fails if the [timeout](Builder::timeout) expires, because there is no leader or `apply`
    /// hangs. Also fails if the server has stopped or [diverged](crate::ConditionKind::Diverged).
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        self.read_within(self.running().timeout, read)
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

    /// Blocks until the closure `find` returns `Some` for the state, and returns that value.
    ///
    /// The closure first runs as in [`read`](Self::read), and again whenever this server's copy
    /// changes. It may skip intermediate states, so test for a condition that stays true once it is
    /// reached, such as "the revision is at least 7".
    ///
    /// All waiting callers are woken together. The next wake-up then comes after a pause of at
    /// least 0.1 ms for each additional waiter, so that many waiters cannot take all the CPU time
    /// from the commands.
    ///
    /// Keep the closure quick. If the closures of several threads overlap, the server can
    /// [fall behind](Self::read_local).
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
    /// When the timeout expires, this makes one more linearizable read, for at most two [election
    /// timeouts](Builder::election_timeout). If that finds nothing, the error is
    /// [`NotFound`](ReadError::NotFound). If no leader confirms the read, the error is
    /// [`TimedOut`](ReadError::TimedOut). A server that is cut off therefore never reports that
    /// nothing changed. `Duration::MAX` waits without a limit.
    ///
    /// The call also fails if the server stops or has [diverged](crate::ConditionKind::Diverged).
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
        // This server may have been cut off while it waited, so its copy may be stale. Only a
        // linearizable read can prove that the awaited state has not appeared.
        let last_read = self.running().shared.settings.election_timeouts(LAST_READ);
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
            let seen = self.applied_position();
            if let Some(found) = self.machine.read(left(), &mut find)? {
                return Ok(found);
            }
            if left().is_zero() {
                return Err(ReadError::TimedOut);
            }
            self.changed_since(seen).wait(left())?;
        }
    }

    /// Waits as [`wait_for`](Self::wait_for) does, but in a task of any async runtime. It needs no
    /// thread.
    ///
    /// The closure runs in that task, and the task blocks while it accesses the state, as it would
    /// in [`read_local`](Self::read_local).
    ///
    /// The future has no timeout of its own. If you add a timeout and it expires, do not conclude
    /// that nothing has changed, because this server may have been cut off from the cluster. To be
    /// sure, await a [`barrier`](Self::barrier) and read once more.
    ///
    /// ```no_run
    /// # use raft_replica::{ReadError, Replica, StateMachine};
    /// # async fn example<M: StateMachine + AsRef<[String]>>(replica: &Replica<M>) -> Result<(), ReadError> {
    /// let first_job = replica.wait_for_async(|jobs| jobs.as_ref().first().cloned()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the server stops, or has [diverged](crate::ConditionKind::Diverged).
    ///
    /// # Panics
    ///
    /// Panics if the closure calls the replica.
    pub async fn wait_for_async<R>(
        &self,
        mut find: impl FnMut(&M) -> Option<R>,
    ) -> Result<R, ReadError> {
        self.barrier().await?;
        loop {
            let seen = self.applied_position();
            if let Some(found) = self.read_local(&mut find)? {
                return Ok(found);
            }
            let changed = self.changed_since(seen);
            // Yield explicitly. With a slow closure, the next change would always be ready already,
            // so this task would never give its thread back to the runtime.
            yield_now().await;
            changed.await?;
        }
    }

    /// Begins a linearizable read without blocking. When the result is ready,
    /// [`read_local`](Self::read_local) sees every command that was answered before this call.
    ///
    /// ```no_run
    /// # use raft_replica::{ReadError, Replica, StateMachine};
    /// # async fn example<M: StateMachine + Clone>(replica: &Replica<M>) -> Result<(), ReadError> {
    /// replica.barrier().await?;
    /// let state = replica.read_local(|state| state.clone())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn barrier(&self) -> PendingRead {
        PendingRead::new(self.running().shared.reads.submit())
    }

    fn catch_up(&self, timeout: Duration) -> Result<(), ReadError> {
        self.barrier().wait(timeout)
    }

    /// Reads this server's copy of the state, without contacting any other server.
    ///
    /// The copy can be stale: normally by a few milliseconds, but by any amount while the server is
    /// cut off from the cluster. After a start, the copy stays in the initial state until the
    /// server has read its data directory and heard from the leader.
    ///
    /// The call blocks while the state machine applies commands or loads a snapshot.
    ///
    /// Keep the closure quick, because no command is applied while any such closure runs. Closures
    /// of several threads that overlap can make the server fall behind: two to four threads with
    /// closures of 5 to 20 ms have kept a follower up to 24 s behind, at 500 writes per second. A
    /// single such thread did no harm.
    ///
    /// # Errors
    ///
    /// [`Stopped`](ReadError::Stopped) if `apply` or `restore` has failed halfway, because the
    /// state may be half changed.
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn read_local<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        Ok(self.machine.read(Duration::MAX, read)?)
    }

    /// Returns the position of the last entry that this server's copy has applied, without
    /// blocking. It never goes back within a process.
    ///
    /// A read that begins after this call sees at least that entry. If you call this after a
    /// [`barrier`](Self::barrier), any read at the returned position reflects every command that
    /// was answered before the barrier. You can therefore use the position to cache the result of a
    /// read, and share it between requests.
    pub fn applied_position(&self) -> LogPosition {
        self.running().shared.changes.applied().position()
    }

    /// Waits until this server has applied an entry after `position`, which is an earlier result of
    /// [`applied_position`](Self::applied_position). Spurious wake-ups are possible, and an entry
    /// does not necessarily change the state, so check the state again afterwards.
    ///
    /// [`wait_for`](Self::wait_for) is built on this method, and the same pauses between wake-ups
    /// apply. Use this method directly to share one read between many watchers, or to choose the
    /// thread that reads. The result is an error if the server stops or has diverged.
    ///
    /// ```no_run
    /// # use raft_replica::{ReadError, Replica, StateMachine};
    /// # async fn example<M: StateMachine + ToString>(replica: &Replica<M>) -> Result<(), ReadError> {
    /// loop {
    ///     let seen = replica.applied_position(); // before the read, so that no change is missed
    ///     let text = replica.read_local(|state| state.to_string())?;
    ///     println!("{text}");
    ///     replica.changed_since(seen).await?;
    /// }
    /// # }
    /// ```
    pub fn changed_since(&self, position: LogPosition) -> PendingRead {
        PendingRead::new(self.running().shared.changes.since(Index::from(position)))
    }

    /// Makes the server `to` the leader, for example before maintenance. You can call this on any
    /// server.
    ///
    /// The new leader hands over again if another voter is healthier or has a higher
    /// [priority](Builder::leader_priority).
    ///
    /// # Errors
    ///
    /// Fails if `to` has not become the leader within the [timeout](Builder::timeout). The old
    /// leader then continues.
    ///
    /// Expect this error while writes saturate the network between the servers. Reduce the load,
    /// and try again: on lines of 20 Mbit/s, all transfers succeeded at half that rate of writes.
    pub fn transfer_leadership(&self, to: Pid) -> Result<(), TransferError> {
        self.operator().transfer_leadership(to)
    }

    /// Changes the members of the cluster to the servers in this configuration. You can call this
    /// on any server, but the cluster must have a leader.
    ///
    /// The leader adds and removes one server at a time, and a new server receives the whole state
    /// before it may vote. Start each new server with the new configuration and
    /// [`join_only`](Builder::join_only), either before or after this call. The call returns `Ok`
    /// when the members match the configuration. Keys that the configuration no longer lists are
    /// revoked permanently.
    ///
    /// A server with `"info": {"voter": false}` is a permanent learner. Change that field to
    /// promote or demote a member.
    ///
    /// At least one of the current members must stay. To replace all of them, call this twice.
    ///
    /// The members are part of the replicated state, so this call does not depend on the
    /// configuration files of the other servers. Update them anyway, because a server that starts
    /// without data uses its file to find the others.
    ///
    /// # Errors
    ///
    /// After [`TimedOut`](ReconfigureError::TimedOut), the change continues if the cluster had a
    /// leader when you called this. Call this again to wait longer.
    pub fn reconfigure(&self, config: &Config) -> Result<(), ReconfigureError> {
        self.operator().reconfigure(config)
    }

    /// Returns the steps that [`reconfigure`](Self::reconfigure) would take, and changes nothing.
    /// The plan assumes that the new servers start, and that no member fails or recovers.
    ///
    /// # Errors
    ///
    /// Fails if `reconfigure` would refuse the configuration, or if the [timeout](Builder::timeout)
    /// expires without a leader.
    pub fn plan(&self, config: &Config) -> Result<Plan, ReconfigureError> {
        self.operator().plan(config)
    }

    /// Writes a [backup](crate::backup) with every command that was answered before this call. You
    /// can call this on any server.
    ///
    /// The calling thread copies the latest snapshot and the entries after it. A slow or blocked
    /// writer does not delay the server.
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
    /// Fails if the [timeout](Builder::timeout) expires without a leader, if the snapshot is
    /// unreadable, or if a write fails. The output is then incomplete, so discard it.
    pub fn backup(&self, to: impl Write) -> Result<BackupInfo, BackupError> {
        assert_outside();
        self.running().shared.backup(to, self.running().timeout)
    }

    /// Takes a snapshot of this server now, and returns the position of its last entry. This needs
    /// no leader, except after a restart: only a leader can tell the server which entries of its
    /// log are committed.
    ///
    /// Servers take snapshots automatically. An extra snapshot shortens the next restart, because
    /// fewer entries have to be replayed.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot cannot be written, or takes longer than the
    /// [timeout](Builder::timeout).
    pub fn snapshot(&self) -> Result<LogPosition, SnapshotError> {
        assert_outside();
        self.running().shared.control.snapshot(self.running().timeout)
    }

    /// Returns a checksum for each part of this server's state. A
    /// [rehearsal](crate::backup::Rehearsal) of an upgrade uses the checksums to compare two states
    /// without revealing their content.
    ///
    /// The parts are the fields of a struct, with names such as
    /// `state.jobs`. Any other state is a single part with the name `state`.
    ///
    /// The checksum of a field ignores the order within its sequences and maps, because equal
    /// `HashSet`s iterate in different orders. [Formats of your own](crate::State#your-own-format)
    /// are compared byte by byte. Only compare checksums that the same program has computed.
    ///
    /// This reads the whole state, and the state machine applies no command meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if the state cannot be read or encoded.
    pub fn state_checksums(&self) -> io::Result<BTreeMap<String, u64>> {
        assert_outside();
        let machine = &*self.machine;
        let checksums = || match machine.read(Duration::MAX, M::checksums_of_parts) {
            Ok(checksums) => checksums,
            Err(_) => Err(io::Error::other("the state machine has failed")),
        };
        thread::scope(|scope| {
            // A deeply nested state could overflow the stack of the caller.
            let thread = large_stack_thread().spawn_scoped(scope, checksums)?;
            thread.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Returns the status of this server. If the cluster makes no progress, printing the status
    /// explains why.
    pub fn status(&self) -> Status {
        assert_outside();
        self.running().shared.status()
    }

    /// Asks all members for their status. Returns `None` if this server has stopped.
    ///
    /// This needs no leader. It waits up to four election timeouts for members that are silent or
    /// behind.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        self.operator().cluster_status()
    }

    /// Returns whether this server is running, and its main thread (the engine thread) is
    /// responsive. Use this for liveness checks: it never blocks, and depends neither on the other
    /// servers nor on the state machine.
    pub fn is_live(&self) -> bool {
        self.running().shared.is_live()
    }

    /// Checks that this server is ready for clients: it is up to date, reports no
    /// [problem](crate::Severity::Problem), and has the role (voter or learner) that the cluster's
    /// configuration gives it. Use this for readiness checks.
    ///
    /// The call waits until the server has applied everything that was committed before the call.
    /// Slow commands delay all servers alike, and should not make all of them unready. After four
    /// election timeouts, it is therefore enough that the server has stored these entries, and has
    /// caught up at least once since it started. A server that lags far behind another voter still
    /// fails the check, because it reports that as a problem.
    ///
    /// # Errors
    ///
    /// Fails if the server is not ready, or if the leader and a majority do not confirm within four
    /// election timeouts that it is up to date.
    pub fn ready(&self) -> Result<(), CheckError> {
        self.operator().check(Question::Ready)
    }

    /// Checks that the cluster keeps working without this server: a majority of the voters stays
    /// healthy and connected, and still accepts the commands that the cluster accepts now.
    ///
    /// During a membership change, the check fails. The exception is a change that is stuck,
    /// provided that the cluster has more than one voter now, and will have at least three. If
    /// that change resumes between the check and the stop, it may come to depend on this server.
    ///
    /// A successful check is not a lock: two servers that check at the same time can both succeed.
    /// Check and stop one server at a time. The check may also miss a link that has failed within
    /// the last two election timeouts.
    ///
    /// # Errors
    ///
    /// Fails if too few of the other voters write and apply a new entry within four election
    /// timeouts, if they need this server to reach each other, or if too few of them have free
    /// space.
    pub fn can_stop(&self) -> Result<(), CheckError> {
        self.operator().check(Question::CanStop)
    }

    fn operator(&self) -> Operator<'_> {
        assert_outside();
        let Running { shared, config, timeout, .. } = self.running();
        Operator { shared, config, timeout: *timeout }
    }

    pub(crate) fn running(&self) -> &Running {
        (*self.running).borrow()
    }

    /// Returns a new channel of events. Each call subscribes anew, and each subscriber gets its own
    /// copy of every event.
    ///
    /// The channel begins with the current leader, members and conditions. It ends
    /// when the server stops for any reason. [`status`](Self::status) then says why.
    ///
    /// ```no_run
    /// # fn example<M: raft_replica::StateMachine>(replica: &raft_replica::Replica<M>) {
    /// for event in replica.subscribe() {
    ///     println!("{event}");
    /// }
    /// eprintln!("{}", replica.status()); // such as "stopped: the log cannot be written: ..."
    /// # }
    /// ```
    pub fn subscribe(&self) -> Receiver<Event> {
        self.running().shared.events.subscribe()
    }

    /// Tells the cluster that this server will soon [shut down](Self::shutdown). Call it before you
    /// drain your clients.
    ///
    /// The server keeps working, but is no longer [ready](Self::ready), and
    /// [`can_stop`](Self::can_stop) on the other servers no longer counts on it. A leader keeps
    /// leading until the shutdown, so that it can finish work which only the leader does. This
    /// cannot be undone.
    pub fn announce_shutdown(&self) {
        self.running().shared.announce_shutdown();
    }

    /// Stops the server, and waits until it ends. A leader first transfers its leadership, for at
    /// most one election timeout. Calls that are made after the shutdown fail with `Stopped`.
    ///
    /// If the disk or the state machine hangs, this gives up after three more seconds, and the
    /// [`ExitReport`] says so. The data directory stays locked until the blocked thread ends.
    ///
    /// Dropping the replica does the same.
    pub fn shutdown(&self) -> ExitReport {
        assert_outside();
        *self.running().threads.lock() = None;
        ExitReport { failure: self.running().shared.stopped.failure().map(ToString::to_string) }
    }
}

impl<M: StateMachine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("pid", &self.running().pid).finish_non_exhaustive()
    }
}

/// Lets the other tasks of the runtime run.
async fn yield_now() {
    let mut has_yielded = false;
    let poll = |cx: &mut Context<'_>| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(poll).await;
}

/// How a server ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExitReport {
    /// Why the server had already stopped by itself, for example because its disk failed, or which
    /// of its threads did not end in time. This is `None` after a clean shutdown.
    pub failure: Option<String>,
}
