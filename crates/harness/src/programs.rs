//! Finds programs, and prepares their commands.

use std::env;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Returns the path of an example of the workspace.
///
/// `cargo test` builds the examples, unless `--test` selects a target. In that case, first run
/// `cargo build --profile test --workspace --examples`, or the test runs an outdated program.
pub fn example(name: &str) -> PathBuf {
    // Cargo does not promise how deep in the profile's folder it puts a test.
    let test = env::current_exe().unwrap();
    let mut candidates = test.ancestors().map(|folder| folder.join("examples").join(name));
    let Some(program) = candidates.find(|candidate| candidate.is_file()) else {
        panic!("the example {name} is not built: run `cargo test` without `--test`");
    };
    program
}

/// Returns a command with an empty stdin and piped outputs. It ignores the developer's settings for
/// logs, colours and backtraces, unless the caller sets those variables again.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("RUST_LOG").env_remove("CLICOLOR_FORCE");
    // On a busy machine, printing a backtrace can take longer than the deadline of a stop.
    command.env_remove("RUST_BACKTRACE").env_remove("RUST_LIB_BACKTRACE");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns a [`command`] that runs a line of shell, such as `ulimit -n 200`, and then becomes the
/// original command.
pub fn in_shell(setup: &str, original: &Command) -> Command {
    let mut shell = command("sh");
    shell.arg("-c").arg(format!("{setup}\nexec \"$0\" \"$@\""));
    wrap(shell, original)
}

/// Appends a command to one that runs its arguments, such as `nsenter`. The wrapper takes over the
/// directory and the environment of the original, but keeps its own input and outputs.
pub fn wrap(mut wrapper: Command, original: &Command) -> Command {
    wrapper.arg(original.get_program()).args(original.get_args());
    if let Some(directory) = original.get_current_dir() {
        wrapper.current_dir(directory);
    }
    for (name, value) in original.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    wrapper
}
