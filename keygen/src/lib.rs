//! The command `keygen` of `node` and `raftctl`: generates keys for one server or for a whole configuration.
//!
//! ```text
//!  keygen ──────┬── file: reads and replaces the configuration
//!   └─ rotation ┴── edit: changes the keys in its text
//! ```

mod args;
mod edit;
mod file;
mod rotation;

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raft_cluster::{KeyFileError, Pid, SecretKey};
use thiserror::Error;

pub use self::args::Keygen;
use self::args::Task;
use self::file::{ConfigFile, Keys};

/// The step of a key rotation that comes next. Each program tells its user how to take it.
#[derive(Debug)]
pub enum NextStep {
    /// All servers must accept the new key. Then its server must use it.
    Switch {
        /// The server.
        pid: Pid,
        /// The file with its new secret key.
        new: PathBuf,
        /// The usual file of its secret key.
        old: PathBuf,
    },
    /// All servers must refuse the old key.
    Revoke,
}

/// The result of the command could not be printed.
#[derive(Debug, Error)]
#[error("cannot write to stdout: {0}")]
pub struct OutputError(io::Error);

/// Runs the command, and prints the public key or the files that were written.
///
/// # Errors
///
/// If a file cannot be read or written, or if the keys in the configuration do not allow the command. No new key stays
/// behind, unless the configuration lists it.
pub fn run(
    keygen: &Keygen,
    advice: fn(NextStep) -> String,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Keygen { config, out_dir, .. } = keygen;
    let next = |step| format!("{}\nnext: {}\n", config.display(), advice(step));
    let mut untold = Saved::default();
    let made = match keygen.task() {
        Task::One(path) => {
            let key = SecretKey::generate()?;
            untold.save(&key, path.to_owned())?;
            format!("{}\n", key.public_key())
        }
        Task::All => equip(config, out_dir)?,
        Task::Replace(pid) => {
            let new = rotation::replace(config, out_dir, pid)?;
            let step = NextStep::Switch { pid, new: new.clone(), old: file_of(out_dir, pid) };
            format!("{}\n{}", new.display(), next(step))
        }
        Task::Retire(pid) => {
            rotation::retire(config, pid)?;
            next(NextStep::Revoke)
        }
    };
    io::stdout().write_all(made.as_bytes()).map_err(OutputError)?;
    untold.keep();
    Ok(())
}

/// Loads the secret key of a server from a file, or from a folder with the keys of all servers.
///
/// # Errors
///
/// If the file is unreadable, or has no key.
pub fn load(path: &Path, pid: Pid) -> Result<SecretKey, KeyFileError> {
    match path.is_dir() {
        true => SecretKey::load(file_of(path, pid)),
        false => SecretKey::load(path),
    }
}

fn file_of(folder: &Path, pid: Pid) -> PathBuf {
    folder.join(format!("server-{pid}.key"))
}

/// `--all` needs a configuration without keys.
#[derive(Debug, Error)]
#[error("{path} has keys already; to give it new ones, take them out first", path = .0.display())]
struct HasKeys(PathBuf);

/// Generates a key for every server of a configuration. After an error, this removes the files that it has
/// written.
fn equip(path: &Path, folder: &Path) -> Result<String, Box<dyn Error + Send + Sync>> {
    let file = ConfigFile::read(path)?;
    if file.keys().values().any(|keys| !keys.is_empty()) {
        return Err(HasKeys(path.to_owned()).into());
    }
    let mut saved = Saved::default();
    let mut keys = Keys::new();
    for &pid in file.config().pids() {
        let key = SecretKey::generate()?;
        saved.save(&key, file_of(folder, pid))?;
        keys.insert(pid, vec![key.public_key()]);
    }
    file.replace(edit::with_keys(file.text(), &keys), &keys)?;

    let lines = saved.keep().into_iter().map(|file| format!("{}\n", file.display()));
    Ok(lines.chain([format!("{}\n", path.display())]).collect())
}

/// Files with new secret keys. Dropping this removes them, unless [`keep`](Self::keep) was called.
#[derive(Default)]
struct Saved(Vec<PathBuf>);

impl Saved {
    /// Writes the key to a new file.
    fn save(&mut self, key: &SecretKey, file: PathBuf) -> Result<(), KeyFileError> {
        key.save(&file)?;
        self.0.push(file);
        Ok(())
    }

    fn keep(mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.0)
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        for file in &self.0 {
            // The error that led here matters more to the user.
            let _ = fs::remove_file(file);
        }
    }
}
