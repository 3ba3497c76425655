//! Replaces the key of one server while the cluster runs.
//!
//! ```text
//!             replace                      retire
//!  "OLD"  ───────────────►  ["OLD", "NEW"]  ────►  "NEW"
//! ```
//!
//! Between the two steps, all servers read the configuration with both keys, and then the server reads its new
//! secret key.

use std::error::Error;
use std::path::{Path, PathBuf};

use raft_cluster::{Pid, PublicKey, SecretKey};
use thiserror::Error;

use super::file::ConfigFile;
use super::{Saved, edit};

/// Why the key of a server cannot be replaced.
#[derive(Debug, Error)]
enum RotationError {
    #[error("server {pid} is not listed in {path}, which lists {listed}", path = .path.display())]
    NotListed { pid: Pid, path: PathBuf, listed: String },
    #[error("{path} has no keys; `keygen --all` gives every server one", path = .0.display())]
    NoKeys(PathBuf),
    #[error(
        "server {pid} has an old and a new key in {path} already: finish that replacement first; \
         once server {pid} uses the new key, `keygen --pid {pid} --retire` takes the old one \
         out",
        path = .path.display()
    )]
    TwoKeys { pid: Pid, path: PathBuf },
    #[error(
        "server {pid} has one key in {path}, and no old one beside it that could be taken out",
        path = .path.display()
    )]
    OneKey { pid: Pid, path: PathBuf },
}

/// Generates a second key for a server, and returns its file. After an error, this removes the file.
pub(super) fn replace(
    path: &Path,
    folder: &Path,
    pid: Pid,
) -> Result<PathBuf, Box<dyn Error + Send + Sync>> {
    let file = ConfigFile::read(path)?;
    let &[old] = listed(&file, pid)? else {
        return Err(RotationError::TwoKeys { pid, path: path.to_owned() }.into());
    };
    let (secret, place) = (SecretKey::generate()?, folder.join(format!("server-{pid}.new.key")));
    let new = secret.public_key();
    let mut saved = Saved::default();
    saved.save(&secret, place.clone())?;
    let mut keys = file.keys();
    keys.insert(pid, vec![old, new]);
    file.replace(edit::with_new_key(file.text(), pid, &new), &keys)?;
    saved.keep();
    Ok(place)
}

/// Removes the old one of a server's two keys.
pub(super) fn retire(path: &Path, pid: Pid) -> Result<(), Box<dyn Error + Send + Sync>> {
    let file = ConfigFile::read(path)?;
    let &[_, new] = listed(&file, pid)? else {
        return Err(RotationError::OneKey { pid, path: path.to_owned() }.into());
    };
    let mut keys = file.keys();
    keys.insert(pid, vec![new]);
    file.replace(edit::without_old_key(file.text(), pid), &keys)?;
    Ok(())
}

/// Returns the one or two keys of a server.
fn listed<'a>(file: &'a ConfigFile<'_>, pid: Pid) -> Result<&'a [PublicKey], RotationError> {
    let path = file.path().to_owned();
    let config = file.config();
    if !config.pids().contains(&pid) {
        let listed: Vec<_> = config.pids().iter().map(Pid::to_string).collect();
        return Err(RotationError::NotListed { pid, path, listed: listed.join(", ") });
    }
    match config.public_keys(pid) {
        [] => Err(RotationError::NoKeys(path)),
        keys => Ok(keys),
    }
}
