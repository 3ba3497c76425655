//! Sets the options of a replica, and starts it.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_cluster::{Config, Idle, Mailbox, Pid, SecretKey, Server};

use crate::engine::output::JobResult;
use crate::engine::{Settings, Setup};
use crate::id::MemberId;
use crate::machine::{Host, Machine};
use crate::membership::{Key, servers_of};
use crate::replica::error::StartError;
use crate::replica::{Replica, admin};
use crate::runtime::memory::Memory;
use crate::runtime::workers::{CheckPolicy, ProcessParts, default_settings};
use crate::runtime::{DropOnLargeStack, Network, Threads};
use crate::status::{Condition, ConditionKind};
use crate::storage::{self, Directory, OpenError, Opened, Owner};

/// How long a shutdown waits for the threads, after the leadership transfer.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

impl<M: Machine> Replica<M> {
    /// Starts server `pid` of the cluster with the default options.
    ///
    /// `directory` holds the log and the snapshots. It is created if it is missing. Each server needs its
    /// own. `machine` is the state before the first command. It is not replicated, so it must be the same on all
    /// servers and at every start. To load existing data, propose it as commands.
    ///
    /// This does not wait for the other servers. A new cluster begins once all listed servers run. After that, a
    /// majority is enough. If the directory of a member is empty or corrupt, the server rejoins by itself.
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
}

/// Sets the options of a server, and starts it. [`Replica::builder`] returns one.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct Builder<M> {
    config: Config,
    pid: Pid,
    directory: PathBuf,
    secret_key: Option<SecretKey>,
    listen: Option<String>,
    idle: Idle,
    is_join_only: bool,
    leader_priority: u8,
    settings: Settings,
    snapshot_check: CheckPolicy,
    timeout: Duration,
    machine: PhantomData<fn(M)>,
}

impl<M: Machine> Builder<M> {
    fn new(config: &Config, pid: Pid, directory: &Path) -> Self {
        Self {
            config: config.clone(),
            pid,
            directory: directory.to_owned(),
            secret_key: None,
            listen: None,
            idle: Idle::default(),
            is_join_only: false,
            leader_priority: 0,
            settings: default_settings(M::Host::KIND),
            snapshot_check: CheckPolicy::IfItFits(Memory::measure),
            timeout: Duration::from_secs(10),
            machine: PhantomData,
        }
    }

    /// Sets how long [`propose`](Replica::propose), [`read`](Replica::read) and the other blocking calls wait.
    /// The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the secret key of this server. It is required if the configuration has public keys, and needs the
    /// feature `tls`. Without keys, anyone who reaches the port of a server can change the state.
    ///
    /// The cluster keeps the public keys in its log, so [generate](SecretKey::generate) each key only once.
    /// [Save](SecretKey::save) it, and [load](SecretKey::load) it at each start.
    pub fn secret_key(mut self, key: SecretKey) -> Self {
        self.secret_key = Some(key);
        self
    }

    /// Makes a server that only joins an existing cluster, and never helps to bootstrap one.
    ///
    /// Use this for every server that you add. Otherwise servers with empty data directories that list only each
    /// other would start a second, empty cluster.
    pub fn join_only(mut self) -> Self {
        self.is_join_only = true;
        self
    }

    /// Makes this server a preferred leader, for example because it is close to the clients. The default priority is 0.
    ///
    /// A healthy leader hands over to the voter with the highest priority, if that is higher than its own. That voter
    /// must have been healthy for ten seconds. If it fails to take over, or soon loses the leadership again, the next
    /// attempt waits another ten seconds. That pause doubles each time, up to about ten minutes. These times scale with
    /// the [election timeout](Self::election_timeout).
    ///
    /// A priority does not affect elections, so the cluster fails over just as quickly without the preferred server. Health
    /// also takes precedence: a leader that is low on disk space hands over regardless of its priority.
    pub fn leader_priority(mut self, priority: u8) -> Self {
        self.leader_priority = priority;
        self
    }

    /// Sets how long a follower waits for a silent leader before it campaigns. The default is 500 ms. The value is
    /// clamped to the range from 10 ms to one hour.
    ///
    /// All other intervals scale with it. For example, heartbeats are sent five times per timeout.
    ///
    /// Use the same value on all servers, and raise it if they often pause for longer. Slow disks and distant servers
    /// work with the default.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.settings.raft.election_timeout =
            timeout.clamp(Duration::from_millis(10), Duration::from_secs(3_600));
        self
    }

    /// Sets how many bytes of new entries trigger a snapshot. The default is 64 MiB, or 32 MiB for a machine
    /// on disk.
    ///
    /// A smaller value needs less memory and shortens a restart, but writes the state more often. For a machine in memory,
    /// the threshold is never below a quarter of the size of the last snapshot.
    ///
    /// The server also keeps older entries on its disk: four times this value, which is 256 MiB by default, or the size of
    /// the last snapshot if that is more. A server that has missed at most that much catches up without a snapshot.
    pub fn snapshot_after(mut self, bytes: u64) -> Self {
        self.settings.snapshot_after_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.settings.trailing_bytes = self.settings.snapshot_after_bytes / 4;
        self.settings.history_bytes = bytes.saturating_mul(4);
        self
    }

    /// Turns off the [check](crate::State#failed-snapshots) that decodes each new snapshot before it replaces the log.
    ///
    /// This saves the time and the memory of a second state. But if the state cannot be decoded, all servers replace
    /// their logs with such a snapshot, and none can restart. The server still verifies the checksums of the file.
    pub fn skip_snapshot_check(mut self) -> Self {
        self.snapshot_check = CheckPolicy::Never;
        self
    }

    /// Sets where the server listens, such as `0.0.0.0:4001`. The others still connect to its url in the
    /// configuration.
    pub fn listen(mut self, address: &str) -> Self {
        self.listen = Some(address.to_owned());
        self
    }

    /// Sets how the two network threads wait for packets. The default is [`Idle::Adaptive`].
    pub fn idle(mut self, idle: Idle) -> Self {
        self.idle = idle;
        self
    }

    /// Starts the server. `machine` is the state before the first command.
    ///
    /// # Errors
    ///
    /// [`StartError`] lists all causes.
    pub fn start(self, machine: M) -> Result<Replica<M>, StartError> {
        let pid = self.pid;
        // A mistake in the pid must not create a directory.
        let own_config = Network::own_config(&self.config, pid).build().map_err(|_| {
            let listed = self.config.pids().to_vec();
            StartError::Network { pid, source: raft_cluster::StartError::NotListed { pid, listed } }
        })?;
        if !self.config.pids().iter().any(|&pid| self.config.is_voter(pid)) {
            return Err(StartError::NoVoters);
        }
        let new_member = MemberId(random()?);
        let seed = random()?;
        let opened = self.open(machine, new_member, seed);
        let Unstarted { directory, parts, machine } = opened.map_err(|error| {
            StartError::Directory { directory: self.directory.clone(), source: error.into() }
        })?;
        if let Some(stop) = parts.engine.stopped() {
            return Err(StartError::Incompatible { reason: stop.to_string() });
        }
        let (mailbox, server) = self.connect(&own_config)?;
        #[cfg(feature = "prometheus")]
        let monitor = server.monitor();
        let network = Network::new(own_config, mailbox, server);
        let shutdown_timeout = self.settings.election_timeouts(1) + SHUTDOWN_TIMEOUT;
        let mut threads = Threads::start(pid, parts, network, shutdown_timeout)
            .map_err(|source| StartError::Threads { source })?;
        // A full disk, or a file system without sockets, must not cost the cluster a voter.
        if let Err(error) = admin::serve(directory, self.config.clone(), &mut threads) {
            let kind = ConditionKind::AdminSocketFailed;
            let message = format!("cannot open the socket for `raftctl`: {error}");
            threads
                .shared()
                .report(JobResult::Conditions(kind, vec![Condition::warning(kind, message)]));
        }
        Ok(Replica {
            _last_reference: DropOnLargeStack::new(Arc::clone(&machine)),
            machine,
            shared: Arc::clone(threads.shared()),
            threads: Mutex::new(Some(threads)),
            config: self.config,
            timeout: self.timeout,
            #[cfg(feature = "prometheus")]
            monitor,
            #[cfg(feature = "prometheus")]
            directory: self.directory,
        })
    }

    fn open(&self, machine: M, new_member: MemberId, seed: u64) -> Result<Unstarted<M>, OpenError> {
        let Self { pid, is_join_only, leader_priority, .. } = *self;
        let listed = servers_of(&self.config);
        let cluster_name = self.config.cluster().map(str::to_owned);
        let owner = Owner {
            pid,
            cluster_name,
            machine: M::Host::KIND,
            new_member,
            listed_servers: listed.len(),
        };
        let (directory, opened) = open_directory(&self.directory, &owner)?;
        let key = self.secret_key.as_ref().map(|key| Key::from(&key.public_key()));
        let settings = self.settings.clone();
        let setup = Setup {
            pid,
            key,
            version: M::Host::VERSION,
            machine: M::Host::KIND,
            listed,
            is_join_only,
            leader_priority,
            settings,
            seed,
        };
        let (parts, machine) = ProcessParts::new(setup, opened, machine, self.snapshot_check)?;
        Ok(Unstarted { directory, parts, machine })
    }

    fn connect(&self, config: &Config) -> Result<(Mailbox, Server), StartError> {
        let peer_timeout = self.settings.peer_timeout();
        let mut builder = Server::builder(config, self.pid)
            .peer_timeout(peer_timeout)
            .heartbeat(peer_timeout / 4)
            .reconnect_grace(peer_timeout / 5)
            .linger(peer_timeout.min(SHUTDOWN_TIMEOUT) / 5)
            .min_window(2 * self.settings.raft.max_inflight_bytes)
            .idle(self.idle)
            .idle_timeout(None);
        if let Some(key) = &self.secret_key {
            builder = builder.secret_key(key.clone());
        }
        if let Some(address) = &self.listen {
            builder = builder.listen(address);
        }
        builder.start().map_err(|source| StartError::Network { pid: self.pid, source })
    }
}

/// A server that has read its directory.
struct Unstarted<M: Machine> {
    directory: Directory,
    parts: ProcessParts<Directory>,
    machine: Arc<M::Host>,
}

/// This is not generic, so that applications do not compile the storage again.
fn open_directory(path: &Path, owner: &Owner) -> Result<(Directory, Opened<Directory>), OpenError> {
    let directory = Directory::open(path)?;
    directory.check_owner(rustix::process::geteuid().as_raw())?;
    let opened = storage::open(directory.clone(), owner)?;
    Ok((directory, opened))
}

fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::Threads { source: error.into() })
}
