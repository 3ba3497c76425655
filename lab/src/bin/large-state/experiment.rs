//! The steps of the experiment.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use harness::Site;
use lab::service::PIDS;
use lab::table::percentile;
use tempfile::TempDir;

use crate::goals::{Goals, MIB};
use crate::raftctl::Raftctl;
use crate::servers::{MEMORY_LIMIT, Servers, checkpoints, print_log, received_snapshots, traffic};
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

pub struct Experiment {
    state_bytes: u64,
    goals: Goals,
    raftctl: Raftctl,
    writers: Writers,
    servers: Servers,
}

impl Experiment {
    pub fn new(programs: Programs, state_bytes: u64) -> Result<Self> {
        let site = Site::from(create_directory()?);
        Ok(Self {
            state_bytes,
            goals: Goals::new(),
            writers: Writers::new(state_bytes),
            servers: Servers::new(programs.documents.canonicalize()?, site)?,
            raftctl: Raftctl { program: programs.raftctl },
        })
    }

    pub fn run(mut self) -> Result<()> {
        if let Err(error) = self.run_steps() {
            for pid in PIDS {
                print_log(&self.servers.cluster, pid);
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
        let leader = self.servers.cluster.settle()?;
        self.restart("the leader", leader)?;
        self.rejoin()
    }

    /// Fills a cluster of one server. Three servers would each keep a log as large as the state.
    fn load(&mut self) -> Result<()> {
        let megabytes = self.state_bytes / 1_000_000;
        let limit = MEMORY_LIMIT / MIB;
        self.goals.begin_step(&format!("load {megabytes} MB into one server with {limit} MiB"));
        self.servers.configure(&[1]);
        self.servers.start(1)?;
        self.servers.cluster.await_ready(1)?;
        let times = self.writers.write(&self.urls(), self.state_bytes)?;
        self.note_responses(times);
        self.check_memory();
        Ok(())
    }

    fn back_up_and_restore(&mut self) -> Result<()> {
        self.goals.begin_step("back up the running server");
        let folder = self.servers.cluster.folder(1);
        let file = self.servers.cluster.site().path("backup");
        let memory = self.raftctl.run(&folder, &[&"backup", &file])?;
        self.goals.check_bytes("memory of raftctl backup", memory, MAX_RAFTCTL_MEMORY);
        self.servers.cluster.wipe(1)?;

        self.goals.begin_step("restore the backup");
        self.servers.configure(&PIDS);
        let config = self.servers.cluster.site().config_file();
        let memory = self
            .raftctl
            .run(&folder, &[&"restore", &file, &"--config", &config, &"--pid", &"1"])?;
        self.goals.check_bytes("memory of raftctl restore", memory, MAX_RAFTCTL_MEMORY);
        fs::remove_file(file)?;

        self.goals.begin_step("start three servers, of which two are empty");
        for pid in PIDS {
            self.servers.start(pid)?;
        }
        self.servers.cluster.settle()?;
        for url in self.urls() {
            self.writers.verify(&url)?;
        }
        self.check_memory();
        Ok(())
    }

    fn take_checkpoints(&mut self) -> Result<()> {
        let bytes = (self.state_bytes / 10).max(2 * CHECKPOINT_BYTES);
        self.goals.begin_step(&format!("overwrite {} MB at full speed", bytes / 1_000_000));
        let leader = self.servers.cluster.settle()?;
        let before = checkpoints(&self.servers.cluster, leader)?;
        let times = self.writers.write(&self.urls(), bytes)?;
        let checkpoints = checkpoints(&self.servers.cluster, leader)? - before;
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
        let pid = self.follower()?;
        self.servers.cluster.kill(pid)?;
        self.writers.write(&self.urls(), bytes)?;

        let started = Instant::now();
        self.servers.start(pid)?;
        self.servers.cluster.await_ready(pid)?;
        self.goals.note(&format!("it is ready after {:.1?}", started.elapsed()));
        self.writers.verify(&self.servers.cluster.url(pid))?;
        let snapshots = received_snapshots(&self.servers.cluster, pid)?;
        self.goals.check_count("snapshots for the catch-up", snapshots, 0);
        self.check_memory();
        Ok(())
    }

    fn restart(&mut self, role: &str, pid: u32) -> Result<()> {
        let mebibytes = REPLAYED_BYTES / MIB;
        self.goals.begin_step(&format!("kill {role}, {mebibytes} MiB after its checkpoint"));
        let urls = self.urls();
        self.raftctl.run(&self.servers.cluster.folder(pid), &[&"snapshot"])?;
        let checkpoint = self.servers.cluster.metric(pid, "raft_replica_snapshot_index")?;
        self.writers.write(&urls, REPLAYED_BYTES)?;
        self.servers.cluster.await_ready(pid)?;
        let latest = self.servers.cluster.metric(pid, "raft_replica_snapshot_index")?;
        ensure!(latest == checkpoint, "another checkpoint has shortened the log");
        self.servers.cluster.kill(pid)?;

        let started = Instant::now();
        self.servers.start(pid)?;
        self.servers.cluster.await_ready(pid)?;
        let time = started.elapsed();
        let traffic = traffic(&self.servers.cluster, pid)?;
        self.writers.verify(&self.servers.cluster.url(pid))?;
        self.goals.check_time(&format!("restart of {role}"), time, MAX_RESTART_TIME);
        self.goals.check_bytes("read by the restart", traffic.read_bytes, MAX_RESTART_TRAFFIC);
        let written = traffic.written_bytes;
        self.goals.check_bytes("written by the restart", written, MAX_RESTART_TRAFFIC);
        self.check_memory();
        Ok(())
    }

    fn rejoin(&mut self) -> Result<()> {
        self.goals.begin_step("wipe a follower, and kill it during its transfer; clients write");
        let pid = self.follower()?;
        let urls = self.urls();
        self.servers.cluster.wipe(pid)?;
        self.goals.note(&format!("that is server {pid}"));

        let started = Instant::now();
        let mut transfer = Transfer::default();
        let rejoin = || transfer.run_interrupted(&mut self.servers, pid, self.state_bytes / 3);
        let times = self.writers.write_during(&urls, rejoin)?;
        self.goals.note(&format!("it is ready after {:.1?}", started.elapsed()));
        let what = "written again after the interruption";
        self.goals.check_bytes(what, transfer.repeated_bytes, self.state_bytes / 6);
        self.goals.check_count("transfers that have begun", transfer.names.len(), 1);
        let ended = received_snapshots(&self.servers.cluster, pid)?;
        self.goals.check_count("transfers that have ended", ended, 1);
        self.note_responses(times);

        self.servers.cluster.settle()?;
        for url in self.urls() {
            self.writers.verify(&url)?;
        }
        self.check_memory();
        Ok(())
    }

    /// Returns a follower, once the cluster has settled.
    fn follower(&mut self) -> Result<u32> {
        let leader = self.servers.cluster.settle()?;
        Ok(if leader == 1 { 2 } else { 1 })
    }

    fn urls(&self) -> Vec<String> {
        self.servers.cluster.urls()
    }

    fn check_memory(&mut self) {
        for pid in PIDS {
            let peak = self.servers.take_peak_memory(pid);
            // A server that was never started uses no memory.
            if peak > 0 {
                let what = format!("own memory of server {pid}");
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
/// Its name is fixed, so that an experiment deletes what an interrupted one left behind.
fn create_directory() -> Result<TempDir> {
    const NAME: &str = "large-state-data";
    let program = env::current_exe()?;
    let parent = program.parent().context("the program has no directory")?;
    if parent.join(NAME).exists() {
        fs::remove_dir_all(parent.join(NAME))?;
    }
    Ok(tempfile::Builder::new().prefix(NAME).rand_bytes(0).tempdir_in(parent)?)
}
