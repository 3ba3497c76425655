//! A configuration file whose keys change.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use raft_cluster::{Config, Pid, PublicKey};
use tempfile::NamedTempFile;

/// The public keys of each server.
pub(super) type Keys = BTreeMap<Pid, Vec<PublicKey>>;

/// A valid configuration and its text.
pub(super) struct ConfigFile<'a> {
    path: &'a Path,
    config: Config,
    text: String,
}

impl<'a> ConfigFile<'a> {
    pub(super) fn read(path: &'a Path) -> Result<Self> {
        let config = Config::load(path)?;
        let text =
            fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path, config, text })
    }

    pub(super) fn pids(&self) -> &[Pid] {
        self.config.pids()
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn keys(&self) -> Keys {
        all_keys(&self.config)
    }

    /// Returns the one or two keys of a server.
    pub(super) fn keys_of(&self, pid: Pid) -> Result<&[PublicKey]> {
        let (path, pids) = (self.path.display(), self.pids());
        let listed = pids.iter().map(Pid::to_string).collect::<Vec<_>>().join(", ");
        ensure!(pids.contains(&pid), "server {pid} is not listed in {path}, which lists {listed}");
        let keys = self.config.public_keys(pid);
        ensure!(!keys.is_empty(), "{path} has no keys; `keygen --all` gives every server one");
        Ok(keys)
    }

    /// Replaces the file with an edited text, if that is a configuration with these keys.
    pub(super) fn replace(&self, edited: Option<String>, keys: &Keys) -> Result<()> {
        let path = self.path.display();
        let edited = edited
            .filter(|text| text.parse().is_ok_and(|config| all_keys(&config) == *keys))
            .with_context(|| format!("{path} was changed in the meantime; try again"))?;
        replace(self.path, &edited).with_context(|| format!("cannot replace {path}"))
    }
}

fn all_keys(config: &Config) -> Keys {
    config.pids().iter().map(|&pid| (pid, config.public_keys(pid).to_vec())).collect()
}

/// Replaces a file atomically, and keeps its owner, group and permissions. Follows links.
fn replace(path: &Path, text: &str) -> Result<()> {
    let path = fs::canonicalize(path)?;
    let (name, directory) = path.file_name().zip(path.parent()).context("it is not a file")?;
    let (mut file, temporary) = NamedTempFile::with_prefix_in(name, directory)?.into_parts();
    let (old, new) = (fs::metadata(&path)?, file.metadata()?);
    if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
    }
    file.set_permissions(old.permissions())?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(temporary.persist(&path)?)
}
