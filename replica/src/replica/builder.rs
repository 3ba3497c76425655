//! Sets the options of a replica, and starts it.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};
use raft_cluster::{Config, Mailbox, Pid, SecretKey, Server};

use crate::applier::Shared;
use crate::engine::{Engine, Exclusion, Settings};
use crate::event::Event;
use crate::machine::StateMachine;
use crate::membership::{Address, DiskId};
use crate::replica::{Replica, StartError};
use crate::status::Problem;
use crate::storage::{Folder, Inspection, OpenError};
use crate::threads::{Common, Failure, Parts, Threads};

/// How long a server with an empty data folder waits for the others, to learn whether it was a member
/// before.
const INTRODUCTION: Duration = Duration::from_secs(2);

/// Sets the options of a server, and starts it. [`Replica::builder`] returns one.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct Builder<M> {
    config: Config,
    pid: Pid,
    folder: PathBuf,
    secret_key: Option<SecretKey>,
    timeout: Duration,
    settings: Settings,
    machine: PhantomData<fn(M)>,
}

impl<M: StateMachine> Builder<M> {
    pub(super) fn new(config: &Config, pid: Pid, folder: &Path) -> Self {
        Self {
            config: config.clone(),
            pid,
            folder: folder.to_owned(),
            secret_key: None,
            timeout: Duration::from_secs(10),
            settings: Settings::default(),
            machine: PhantomData,
        }
    }

    /// Sets how long [`propose`](Replica::propose), [`read`](Replica::read) and
    /// [`reconfigure`](Replica::reconfigure) wait. The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the secret key of this server. It is required if the configuration has public keys: see the
    /// security section of `raft-cluster`.
    pub fn secret_key(mut self, key: SecretKey) -> Self {
        self.secret_key = Some(key);
        self
    }

    /// Makes a server that never helps to bootstrap a cluster. Use it for servers that you add to a
    /// running cluster. Otherwise they can bootstrap a second one with a member that lost its data.
    pub fn join_only(mut self) -> Self {
        self.settings.is_join_only = true;
        self
    }

    /// Starts the server. `machine` is the state before the first command.
    ///
    /// # Errors
    ///
    /// [`StartError`] lists all causes.
    pub fn start(self, machine: M) -> Result<Replica<M>, StartError> {
        let pid = self.pid;
        let folder_error = |error: OpenError| StartError::Folder {
            folder: self.folder.clone(),
            source: error.into(),
        };
        // A mistake in the pid must not create a folder.
        if !self.config.pids().contains(&pid) {
            let listed = self.config.pids().to_vec();
            let source = raft_cluster::StartError::NotListed { pid, listed };
            return Err(StartError::Network { pid, source });
        }
        let folder = Folder::open(&self.folder).map_err(folder_error)?;
        let mut inspection =
            Inspection::new(folder, pid, DiskId(random()?)).map_err(folder_error)?;
        inspection.check(&self.config).map_err(folder_error)?;
        let (storage, upkeep, recovered) = inspection.open().map_err(folder_error)?;
        let (mailbox, server) = self.connect()?;
        #[cfg(feature = "prometheus")]
        let source =
            crate::prometheus::Source { monitor: server.monitor(), folder: self.folder.clone() };
        let damage = recovered.damage.clone();
        let is_new = recovered.snapshot.is_none() && recovered.entries.is_empty();
        let listed = addresses(&self.config);
        let engine = Engine::new(pid, recovered, listed, self.settings.clone(), random()?);
        let (inputs, input) = unbounded();
        let (report, reports) = unbounded();
        let (event, events) = bounded(1_024);
        let common = Common::new(inputs, report, event);
        if let Some(damage) = damage {
            common.report(Event::LostEntries(damage.to_string()));
        }
        let (machine, common) = (Arc::new(Shared::new(machine)), Arc::new(common));
        let parts = Parts {
            pid,
            own: engine.session(),
            engine,
            machine: Arc::clone(&machine),
            storage,
            upkeep,
            mailbox,
            server,
            config: self.config.clone(),
            inputs: input,
            reports,
            common: Arc::clone(&common),
        };
        let threads = Threads::spawn(parts).map_err(|source| StartError::Threads { source })?;
        let timeout = self.timeout;
        let replica = Replica {
            machine,
            common,
            threads: Mutex::new(Some(threads)),
            events,
            config: self.config.clone(),
            timeout,
            #[cfg(feature = "prometheus")]
            source,
        };
        if is_new { self.introduce(replica) } else { Ok(replica) }
    }

    /// Connects the server with the others.
    fn connect(&self) -> Result<(Mailbox, Server), StartError> {
        let mut builder = Server::builder(&self.config, self.pid)
            .heartbeat(Duration::from_millis(250))
            .peer_timeout(Duration::from_secs(1))
            .reconnect_grace(Duration::from_millis(200))
            .idle_timeout(None)
            .linger(Duration::from_millis(200));
        if let Some(key) = &self.secret_key {
            builder = builder.secret_key(key.clone());
        }
        builder.start().map_err(|source| StartError::Network { pid: self.pid, source })
    }

    /// Waits until the other servers have said whether they know this one.
    fn introduce(&self, replica: Replica<M>) -> Result<Replica<M>, StartError> {
        let end = Instant::now() + INTRODUCTION;
        while Instant::now() < end && matches!(replica.status().problem, Some(Problem::Missing(_)))
        {
            std::thread::sleep(Duration::from_millis(10));
        }
        if let Some(Failure::Excluded(Exclusion::Replaced)) = replica.common.failure.get() {
            return Err(StartError::Replaced { pid: self.pid, folder: self.folder.clone() });
        }
        Ok(replica)
    }
}

/// Returns where a configuration says that the servers are.
pub(super) fn addresses(config: &Config) -> BTreeMap<Pid, Address> {
    config.pids().iter().map(|&pid| (pid, Address::of(config, pid))).collect()
}

/// Returns a random number.
fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::Threads { source: error.into() })
}
