//! The hints that lead an operator through a key rotation.
//!
//! Operators paste the commands in these hints, so a command must be complete. Without `--config`,
//! for example, `--retire` would edit another file, and the old key would stay valid.

use std::env;
use std::ffi::OsStr;
use std::path::Path;

use raft_cluster::Pid;

/// The step of a key rotation that comes next. Each program tells its user how to take it.
#[derive(Debug)]
pub enum NextStep<'a> {
    /// All servers must accept the new key. Then its server must use it.
    Switch {
        /// The server.
        pid: Pid,
        /// The configuration that lists both keys.
        config: &'a Path,
        /// A sentence that says how to put the new secret key in the place of the old one.
        install: String,
        /// The command that removes the old key from the configuration.
        retire: String,
    },
    /// All servers must refuse the old key.
    Revoke {
        /// The server.
        pid: Pid,
        /// The configuration that lists only the new key.
        config: &'a Path,
    },
}

/// Returns the word of a command line that starts this program, such as `target/release/node`. The
/// bare name would not do, because the program may not be in the `PATH`.
pub fn this_program() -> String {
    quote(env::args_os().next().unwrap_or_default())
}

/// Quotes a word for a shell, if necessary.
///
/// # Panics
///
/// If the word contains a NUL byte, which no argument of a program can.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    shlex::try_quote(&word).expect("an argument contains no NUL byte").into_owned()
}

pub(crate) fn retire_command(program: &str, pid: Pid, config: &Path) -> String {
    format!("{program} keygen --pid {pid} --retire --config {}", quote(config))
}

/// Says how to put the secret key in `new` into use. The old key is normally in `usual`.
pub(crate) fn install_instruction(pid: Pid, new: &Path, usual: &Path) -> String {
    if usual.is_file() {
        format!("Run `mv {} {}` on the host of server {pid}.", quote(new), quote(usual))
    } else {
        // The server reads another file, so a move to `usual` would succeed and have no effect.
        format!("Move {} over the key file that server {pid} reads.", new.display())
    }
}
