//! A configuration file whose keys change.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::process;

use raft_cluster::{Config, ConfigError, Pid, PublicKey};
use thiserror::Error;

/// The public keys of each server.
pub(super) type Keys = BTreeMap<Pid, Vec<PublicKey>>;

/// A valid configuration and its text.
pub(super) struct ConfigFile<'a> {
    path: &'a Path,
    config: Config,
    text: String,
}

/// Why the keys of a configuration could not be changed.
#[derive(Debug, Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Wrong(#[from] ConfigError),
    #[error("cannot read {path}", path = .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot replace {path}", path = .0.display())]
    Replace(PathBuf, #[source] io::Error),
    #[error("{path} was changed in the meantime; try again", path = .0.display())]
    Changed(PathBuf),
}

impl<'a> ConfigFile<'a> {
    pub(super) fn read(path: &'a Path) -> Result<Self, FileError> {
        let config = Config::load(path)?;
        let text =
            fs::read_to_string(path).map_err(|source| FileError::Read(path.to_owned(), source))?;
        Ok(Self { path, config, text })
    }

    pub(super) fn path(&self) -> &'a Path {
        self.path
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn keys(&self) -> Keys {
        keys_of(&self.config)
    }

    /// Replaces the file with an edited text, if that is a configuration with these keys.
    pub(super) fn replace(&self, edited: Option<String>, keys: &Keys) -> Result<(), FileError> {
        let edited = edited
            .filter(|text| text.parse().is_ok_and(|config| keys_of(&config) == *keys))
            .ok_or_else(|| FileError::Changed(self.path.to_owned()))?;
        replace(self.path, &edited)
            .map_err(|source| FileError::Replace(self.path.to_owned(), source))
    }
}

fn keys_of(config: &Config) -> Keys {
    config.pids().iter().map(|&pid| (pid, config.public_keys(pid).to_vec())).collect()
}

/// Replaces the file atomically, so that a reader never sees an incomplete one.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    // If the path is a link, this replaces its target.
    let path = fs::canonicalize(path)?;
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{}.new", process::id()));
    let new = PathBuf::from(name);
    let result = write(&new, text, &path).and_then(|()| fs::rename(&new, &path));
    if result.is_err() {
        let _ = fs::remove_file(&new);
    }
    result
}

/// Writes the text to a new file with the owner, the group and the permissions of another one.
fn write(new: &Path, text: &str, like: &Path) -> io::Result<()> {
    let mut file: File = OpenOptions::new().write(true).create_new(true).open(new)?;
    let (like, own) = (fs::metadata(like)?, file.metadata()?);
    if (like.uid(), like.gid()) != (own.uid(), own.gid()) {
        fchown(&file, Some(like.uid()), Some(like.gid()))?;
    }
    file.set_permissions(like.permissions())?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
