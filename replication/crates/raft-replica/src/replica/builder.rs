//! Sets the options of a replica, and starts it.

use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_cluster::{BusyPoll, Config, Pid, SecretKey};

use super::Replica;
use super::error::StartError;
use super::start::StartOptions;
use crate::machine::{Rehearsal, SharedMachine, StateMachine};
use crate::runtime::workers::CheckPolicy;

impl<M: StateMachine> Replica<M> {
    /// Starts server `pid` of the cluster with the default options.
    ///
    /// `directory` holds the log and the snapshots. It is created if it is missing. Each server
    /// needs its own. `machine` is the initial state, before the first command. That initial state
    /// is not replicated, so it must be the same on all servers and at every start. To load
    /// existing data, propose it as commands.
    ///
    /// This does not wait for the other servers. A new cluster begins once all listed servers run.
    /// After that, a majority is enough. If a member starts with an empty or corrupt directory, it
    /// automatically rejoins the cluster, and gets its data from the other servers.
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
        let options = StartOptions::new(config, pid, directory.as_ref(), M::VERSION);
        Builder { options, machine: PhantomData }
    }
}

/// Sets the options of a server, and starts it. [`Replica::builder`] returns one.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct Builder<M> {
    options: StartOptions,
    machine: PhantomData<fn(M)>,
}

impl<M: StateMachine> Builder<M> {
    /// Sets how long [`propose`](Replica::propose), [`read`](Replica::read) and the other blocking
    /// calls wait. The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// Sets the secret key of this server. It is required if the configuration lists public keys,
    /// and needs the feature `tls`. Without keys, anyone who reaches the port of a server can
    /// change the state.
    ///
    /// The cluster keeps the public keys in its log, so [generate](SecretKey::generate) each key
    /// only once. [Save](SecretKey::save) it, and [load](SecretKey::load) it at each start.
    pub fn secret_key(mut self, key: SecretKey) -> Self {
        self.options.secret_key = Some(key);
        self
    }

    /// Makes a server that only joins an existing cluster, and never helps to bootstrap one.
    ///
    /// Use this for every server that you add. Otherwise servers with empty data directories that
    /// list only each other would start a second, empty cluster.
    pub fn join_only(mut self) -> Self {
        self.options.is_join_only = true;
        self
    }

    /// Makes this server a preferred leader, for example because it is close to the clients. The
    /// default priority is 0.
    ///
    /// A healthy leader hands over to the voter with the highest priority, if that is higher than
    /// its own. That voter must have been healthy for ten seconds. If it fails to take over, or
    /// soon loses the leadership again, the next attempt waits another ten seconds. That pause
    /// doubles each time, up to about ten minutes. These times scale with the [election
    /// timeout](Self::election_timeout).
    ///
    /// A priority does not affect elections, so the cluster fails over just as quickly without the
    /// preferred server. Health also takes precedence: a leader that is low on disk space hands
    /// over regardless of its priority.
    pub fn leader_priority(mut self, priority: u8) -> Self {
        self.options.leader_priority = priority;
        self
    }

    /// Sets how long a follower waits for a silent leader before it campaigns. The default is
    /// 500 ms. The value is clamped to the range from 10 ms to one hour.
    ///
    /// All other intervals scale with it. For example, heartbeats are sent five times per timeout.
    ///
    /// Use the same value on all servers, and raise it if their processes are often paused for
    /// longer than the timeout. Slow disks and distant servers work with the default.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.options.settings.raft.election_timeout =
            timeout.clamp(Duration::from_millis(10), Duration::from_secs(3_600));
        self
    }

    /// Sets how many bytes of new entries trigger a snapshot. The default is 64 MiB. Entries are
    /// measured by the memory that they take: the size of their commands, plus 320 bytes per entry
    /// and 64 bytes per command.
    ///
    /// A smaller value needs less memory and shortens a restart, but writes the state more often.
    /// The threshold is never below a quarter of the size of the last snapshot.
    ///
    /// The server also keeps older entries on its disk: four times this value, which is 256 MiB by
    /// default, or the size of the last snapshot if that is more. A server that missed at most that
    /// much catches up without a snapshot.
    pub fn snapshot_after(mut self, bytes: u64) -> Self {
        self.options.settings.snapshot_after_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.options.settings.trailing_bytes = self.options.settings.snapshot_after_bytes / 4;
        self.options.settings.history_bytes = bytes.saturating_mul(4);
        self
    }

    /// Turns off the [check](crate::State#failed-snapshots) that decodes each new snapshot before
    /// it replaces the log.
    ///
    /// This saves the time and the memory that decoding a second copy of the state takes. The risk
    /// is a state that can be encoded but not decoded: all servers would then replace their logs
    /// with an unreadable snapshot, and none of them could restart. The server still verifies the
    /// checksums of the file.
    pub fn skip_snapshot_check(mut self) -> Self {
        self.options.snapshot_check = CheckPolicy::Never;
        self
    }

    /// Sets where the server listens, such as `0.0.0.0:4001`. The others still connect to its url
    /// in the configuration.
    pub fn listen(mut self, address: &str) -> Self {
        self.options.listen = Some(address.to_owned());
        self
    }

    /// Sets whether the network polls briefly for the next packet before it sleeps. The default is
    /// [`BusyPoll::Adaptive`].
    pub fn busy_poll(mut self, busy_poll: BusyPoll) -> Self {
        self.options.busy_poll = busy_poll;
        self
    }

    /// Makes the server part of a temporary copy, in which to examine a backup or to
    /// [rehearse](Rehearsal) an upgrade.
    ///
    /// The server replays the commands and deadlines of the backup that was
    /// [restored](crate::backup::restore) into its directory, but **runs no later deadlines**. That
    /// keeps the state as it was in the backup, instead of letting its leases expire. Use this on
    /// all servers of the copy, or their states diverge.
    pub fn rehearsal(mut self, rehearsal: &Rehearsal) -> Self {
        self.options.rehearsal = Some(rehearsal.clone());
        self
    }

    /// Starts the server. `machine` is the state before the first command.
    ///
    /// # Errors
    ///
    /// [`StartError`] lists all causes.
    pub fn start(self, machine: M) -> Result<Replica<M>, StartError> {
        let machine = Arc::new(SharedMachine::new(machine));
        let running = self.options.start(Arc::clone(&machine) as _)?;
        Ok(Replica { machine, running })
    }
}
