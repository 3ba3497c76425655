//! The steps of the trial.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use lab::table::percentile;
use tempfile::TempDir;

use crate::goals::{Goals, MIB};
use crate::raftctl::Raftctl;
use crate::servers::{MEMORY_LIMIT, Server, write_config};
use crate::transfer::Transfer;
use crate::writers::Writers;

const MAX_SERVER_MEMORY: u64 = 256 * MIB;
const MAX_RAFTCTL_MEMORY: u64 = 64 * MIB;
const MAX_RESTART_TIME: Duration = Duration::from_secs(2);
const MAX_RESPONSE_TIME: Duration = Duration::from_millis(200);

/// A checkpoint is due after this many bytes of entries.
const CHECKPOINT_BYTES: u64 = 32 * MIB;

/// The log after the checkpoint at a crash. This is close to the worst case.
const REPLAYED_BYTES: u64 = 28 * MIB;

/// How many bytes a restart may read, and how many it may write. The limit does not depend on the
/// size of the state.
const MAX_RESTART_TRAFFIC: u64 = 8 * REPLAYED_BYTES;

pub struct Programs {
    pub documents: PathBuf,
    pub raftctl: PathBuf,
}

pub struct Trial {
    state_bytes: u64,
    goals: Goals,
    raftctl: Raftctl,
    writers: Writers,
    config: PathBuf,
    servers: Vec<Server>,
    /// Dropped after the servers.
    directory: TempDir,
}

impl Trial {
    pub fn new(programs: Programs, state_bytes: u64) -> Result<Self> {
        let directory = create_directory()?;
        let server = |pid| Server::new(pid, &programs.documents, directory.path());
        Ok(Self {
            state_bytes,
            goals: Goals::new(),
            writers: Writers::new(state_bytes),
            config: directory.path().join("config.json"),
            servers: (1..=3).map(server).collect::<Result<_>>()?,
            raftctl: Raftctl { program: programs.raftctl },
            directory,
        })
    }

    pub fn run(mut self) -> Result<()> {
        if let Err(error) = self.run_steps() {
            for server in &self.servers {
                server.print_log();
            }
            return Err(error);
        }
        self.goals.finish()
    }

    fn run_steps(&mut self) -> Result<()> {
        self.load()?;
        self.back_up_and_restore()?;
        self.take_checkpoints()?;
        self.catch_up()?;
        let follower = self.follower()?;
        self.restart("a follower", follower)?;
        let leader = self.leader()?;
        self.restart("the leader", leader)?;
        self.rejoin()
    }

    /// Fills a cluster of one server. Three servers would each keep a log as large as the state.
    fn load(&mut self) -> Result<()> {
        let megabytes = self.state_bytes / 1_000_000;
        let limit = MEMORY_LIMIT / MIB;
        self.goals.begin_step(&format!("load {megabytes} MB into one server with {limit} MiB"));
        write_config(&self.config, &self.servers[..1])?;
        let server = &mut self.servers[0];
        server.start(&self.config)?;
        server.await_ready()?;
        let times = self.writers.write(&[server.url()], self.state_bytes)?;
        self.note_responses(times);
        self.check_memory();
        Ok(())
    }

    fn back_up_and_restore(&mut self) -> Result<()> {
        self.goals.begin_step("back up the running server");
        let first = &mut self.servers[0];
        let file = self.directory.path().join("backup");
        let memory = self.raftctl.run(&first.folder, &[&"backup", &file])?;
        self.goals.check_bytes("memory of raftctl backup", memory, MAX_RAFTCTL_MEMORY);
        first.wipe()?;

        self.goals.begin_step("restore the backup");
        write_config(&self.config, &self.servers)?;
        let folder = &self.servers[0].folder;
        let memory = self
            .raftctl
            .run(folder, &[&"restore", &file, &"--config", &self.config, &"--pid", &"1"])?;
        self.goals.check_bytes("memory of raftctl restore", memory, MAX_RAFTCTL_MEMORY);
        fs::remove_file(file)?;

        self.goals.begin_step("start three servers, of which two are empty");
        for server in &mut self.servers {
            server.start(&self.config)?;
        }
        self.settle()?;
        for server in &self.servers {
            self.writers.verify(&server.url())?;
        }
        self.check_memory();
        Ok(())
    }

    fn take_checkpoints(&mut self) -> Result<()> {
        let bytes = (self.state_bytes / 10).max(2 * CHECKPOINT_BYTES);
        self.goals.begin_step(&format!("overwrite {} MB at full speed", bytes / 1_000_000));
        let leader = self.leader()?;
        let before = self.servers[leader].checkpoints()?;
        let times = self.writers.write(&self.urls(), bytes)?;
        let checkpoints = self.servers[leader].checkpoints()? - before;
        ensure!(checkpoints > 0, "the leader has taken no checkpoint");

        let longest = *times.iter().max().context("nothing was written")?;
        self.note_responses(times);
        let what = format!("longest response across {checkpoints} checkpoints");
        self.goals.check_time(&what, longest, MAX_RESPONSE_TIME);
        self.check_memory();
        Ok(())
    }

    fn catch_up(&mut self) -> Result<()> {
        let bytes = self.state_bytes / 5;
        self.goals.begin_step(&format!("a follower misses {} MB", bytes / 1_000_000));
        let at = self.follower()?;
        self.servers[at].kill()?;
        self.writers.write(&self.urls(), bytes)?;

        let follower = &mut self.servers[at];
        let started = Instant::now();
        follower.start(&self.config)?;
        follower.await_ready()?;
        self.goals.note(&format!("it is ready after {:.1?}", started.elapsed()));
        self.writers.verify(&follower.url())?;
        self.goals.check_count("snapshots for the catch-up", follower.received_snapshots()?, 0);
        self.check_memory();
        Ok(())
    }

    fn restart(&mut self, role: &str, at: usize) -> Result<()> {
        let mebibytes = REPLAYED_BYTES / MIB;
        self.goals.begin_step(&format!("kill {role}, {mebibytes} MiB after its checkpoint"));
        let urls = self.urls();
        let server = &mut self.servers[at];
        self.raftctl.run(&server.folder, &[&"snapshot"])?;
        let checkpoint = server.metric("raft_replica_snapshot_index")?;
        self.writers.write(&urls, REPLAYED_BYTES)?;
        server.await_ready()?;
        let latest = server.metric("raft_replica_snapshot_index")?;
        ensure!(latest == checkpoint, "another checkpoint has shortened the log");
        server.kill()?;

        let started = Instant::now();
        server.start(&self.config)?;
        server.await_ready()?;
        let time = started.elapsed();
        let traffic = server.traffic()?;
        self.writers.verify(&server.url())?;
        self.goals.check_time(&format!("restart of {role}"), time, MAX_RESTART_TIME);
        self.goals.check_bytes("read by the restart", traffic.read_bytes, MAX_RESTART_TRAFFIC);
        let written = traffic.written_bytes;
        self.goals.check_bytes("written by the restart", written, MAX_RESTART_TRAFFIC);
        self.check_memory();
        Ok(())
    }

    fn rejoin(&mut self) -> Result<()> {
        self.goals.begin_step("wipe a follower, and kill it during its transfer; clients write");
        let at = self.follower()?;
        let urls = self.urls();
        let server = &mut self.servers[at];
        server.wipe()?;
        self.goals.note(&format!("that is server {}", server.pid));

        let started = Instant::now();
        let mut transfer = Transfer::default();
        let rejoin = || transfer.run_interrupted(server, &self.config, self.state_bytes / 3);
        let times = self.writers.write_during(&urls, rejoin)?;
        self.goals.note(&format!("it is ready after {:.1?}", started.elapsed()));
        let what = "written again after the interruption";
        self.goals.check_bytes(what, transfer.repeated_bytes, self.state_bytes / 6);
        self.goals.check_count("transfers that have begun", transfer.names.len(), 1);
        self.goals.check_count("transfers that have ended", server.received_snapshots()?, 1);
        self.note_responses(times);

        self.settle()?;
        for server in &self.servers {
            self.writers.verify(&server.url())?;
        }
        self.check_memory();
        Ok(())
    }

    /// Waits until all servers are ready, and any one of them may fail.
    fn settle(&mut self) -> Result<()> {
        for server in &mut self.servers {
            server.await_ready()?;
        }
        self.servers[0].wait_until("sees three voters", |server| {
            Ok(server.metric("raft_replica_failure_tolerance")? == 1)
        })
    }

    /// Returns the leader's position in `servers`, once the cluster has settled.
    fn leader(&mut self) -> Result<usize> {
        self.settle()?;
        let pid = self.servers[0].metric("raft_replica_leader")?;
        self.servers
            .iter()
            .position(|server| server.pid as i64 == pid)
            .context("there is no leader")
    }

    fn follower(&mut self) -> Result<usize> {
        Ok((self.leader()? + 1) % self.servers.len())
    }

    fn urls(&self) -> Vec<String> {
        self.servers.iter().map(Server::url).collect()
    }

    fn check_memory(&mut self) {
        for server in &self.servers {
            let peak = server.take_peak_memory();
            // A server that was never started uses no memory.
            if peak > 0 {
                let what = format!("own memory of server {}", server.pid);
                self.goals.check_bytes(&what, peak, MAX_SERVER_MEMORY);
            }
        }
    }

    fn note_responses(&self, mut times: Vec<Duration>) {
        let count = times.len();
        let Some(&longest) = times.iter().max() else { return };
        let median = percentile(&mut times, 50);
        self.goals.note(&format!("{count} responses: median {median:.1?}, longest {longest:.1?}"));
    }
}

/// Creates the directory beside this program, since `/tmp` may be in memory.
///
/// Its name is fixed, so that a trial deletes what an interrupted one left behind.
fn create_directory() -> Result<TempDir> {
    const NAME: &str = "large-state-data";
    let program = env::current_exe()?;
    let parent = program.parent().context("the program has no directory")?;
    if parent.join(NAME).exists() {
        fs::remove_dir_all(parent.join(NAME))?;
    }
    Ok(tempfile::Builder::new().prefix(NAME).rand_bytes(0).tempdir_in(parent)?)
}
