//! Host names that a test controls.

use std::fs;

use anyhow::Result;
use tempfile::TempDir;

use crate::process::{isolate_mounts, run, shell};

/// Replaces the resolver's files for the calling thread, and for the threads and processes it
/// starts.
///
/// Unlisted names go to a DNS server on loopback, which does not exist.
pub struct Hosts(TempDir);

impl Hosts {
    pub fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let script = "touch hosts
            echo 'multi on' >host.conf
            echo 'hosts: files dns' >nsswitch.conf
            echo 'nameserver 127.0.0.1' >resolv.conf
            for file in *; do mount --bind $file /etc/$file; done";
        isolate_mounts()?;
        run(shell(script).current_dir(&directory))?;
        Ok(Self(directory))
    }

    /// Sets all addresses of a name.
    pub fn set(&self, name: &str, addresses: &[&str]) -> Result<()> {
        let path = self.0.path().join("hosts");
        let suffix = format!(" {name}\n");
        let old = fs::read_to_string(&path)?;
        let mut new: String =
            old.split_inclusive('\n').filter(|it| !it.ends_with(&suffix)).collect();
        new.extend(addresses.iter().flat_map(|address| [address, suffix.as_str()]));
        Ok(fs::write(path, new)?)
    }
}
