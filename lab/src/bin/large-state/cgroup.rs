//! Limits the memory of a process, including its page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";

/// A cgroup of version 1 or 2. Dropping this removes it, so its processes must have ended.
pub struct Cgroup {
    directory: PathBuf,
}

impl Cgroup {
    pub fn create(name: &str, limit_bytes: u64) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let version_1 = own.lines().find_map(|line| line.split_once(":memory:"));
        let (parent, limit_file) = match version_1 {
            Some((_, path)) => (format!("{ROOT}/memory{path}"), "memory.limit_in_bytes"),
            // In version 2, only the root can have both processes and children with limits.
            None => (ROOT.to_owned(), "memory.max"),
        };
        let directory = Path::new(&parent).join(name);
        fs::create_dir_all(&directory).context("cannot create a cgroup; run as root")?;
        let cgroup = Self { directory };
        let limit_file = cgroup.directory.join(limit_file);
        fs::write(limit_file, limit_bytes.to_string()).context("cannot limit the memory")?;
        Ok(cgroup)
    }

    /// Returns a command that runs a program in this cgroup. The program ends with the calling thread at the latest.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", r#"echo $$ >"$0"; exec setpriv --pdeathsig KILL "$@""#]);
        command.arg(self.directory.join("cgroup.procs")).arg(program);
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("cannot remove {}: {error}", self.directory.display());
        }
    }
}
