//! Limits the memory, the CPU time or the disk writes of a process.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use nix::sys::stat::{major, minor};

const ROOT: &str = "/sys/fs/cgroup";

/// A process that used up its CPU time waits for the rest of this period. A short one resembles a
/// slow core.
const CPU_PERIOD_MICROS: f64 = 20_000.0;

#[derive(Clone, Copy)]
pub enum Limit {
    /// Includes the page cache.
    Memory {
        bytes: u64,
    },
    Cpu {
        cores: f64,
    },
    Writes {
        device: u64,
        bytes_per_second: u64,
    },
}

/// A cgroup of version 1 or 2. Dropping this removes it, so its processes must exit first.
pub struct Cgroup {
    directory: PathBuf,
}

impl Cgroup {
    pub fn create(name: &str, limit: Limit) -> Result<Self> {
        let (parent, settings) = match own_cgroup_v1(limit.controller_v1())? {
            Some(parent) => (parent, limit.settings_v1()),
            // In version 2, only the root can contain both processes and children with limits.
            None => (PathBuf::from(ROOT), limit.settings_v2()),
        };
        let directory = parent.join(name);
        fs::create_dir_all(&directory).context("cannot create a cgroup; run as root")?;
        let cgroup = Self { directory };
        for (file, value) in settings {
            let file = cgroup.directory.join(file);
            fs::write(&file, value).with_context(|| format!("cannot set {}", file.display()))?;
        }
        Ok(cgroup)
    }

    /// Returns a command that runs another one in this cgroup. The program ends with the calling
    /// thread at the latest.
    pub fn wrap(&self, original: &Command) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", r#"echo $$ >"$0"; exec setpriv --pdeathsig KILL "$@""#]);
        command.arg(self.directory.join("cgroup.procs"));
        harness::wrap(command, original)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("cannot remove {}: {error}", self.directory.display());
        }
    }
}

impl Limit {
    fn controller_v1(self) -> &'static str {
        match self {
            Self::Memory { .. } => "memory",
            Self::Cpu { .. } => "cpu",
            Self::Writes { .. } => "blkio",
        }
    }

    /// Returns file names and their values. A high CPU weight keeps other processes from taking the
    /// allowed time.
    fn settings_v1(self) -> Vec<(&'static str, String)> {
        match self {
            Self::Memory { bytes } => vec![("memory.limit_in_bytes", bytes.to_string())],
            Self::Cpu { cores } => vec![
                ("cpu.cfs_period_us", CPU_PERIOD_MICROS.to_string()),
                ("cpu.cfs_quota_us", format!("{:.0}", cores * CPU_PERIOD_MICROS)),
                ("cpu.shares", "10240".to_owned()),
            ],
            Self::Writes { device, bytes_per_second } => {
                let value = format!("{}:{} {bytes_per_second}", major(device), minor(device));
                vec![("blkio.throttle.write_bps_device", value)]
            }
        }
    }

    fn settings_v2(self) -> Vec<(&'static str, String)> {
        match self {
            Self::Memory { bytes } => vec![("memory.max", bytes.to_string())],
            Self::Cpu { cores } => vec![
                ("cpu.max", format!("{:.0} {CPU_PERIOD_MICROS}", cores * CPU_PERIOD_MICROS)),
                ("cpu.weight", "1000".to_owned()),
            ],
            Self::Writes { device, bytes_per_second } => {
                let value = format!("{}:{} wbps={bytes_per_second}", major(device), minor(device));
                vec![("io.max", value)]
            }
        }
    }
}

/// Returns the directory of this process's cgroup, if the controller uses version 1.
fn own_cgroup_v1(controller: &str) -> Result<Option<PathBuf>> {
    for line in fs::read_to_string("/proc/self/cgroup")?.lines() {
        let fields: Vec<_> = line.splitn(3, ':').collect();
        let [_, controllers, path] = fields[..] else { continue };
        if controllers.split(',').any(|name| name == controller) {
            return Ok(Some(PathBuf::from(format!("{ROOT}/{controllers}{path}"))));
        }
    }
    Ok(None)
}
