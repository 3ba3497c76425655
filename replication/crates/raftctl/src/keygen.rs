//! `keygen`: creates keys, and prints the next steps of a rotation.

use std::path::Path;

use anyhow::Result;
use raft_keygen::{Keygen, NextStep, quote, this_program};

use crate::args::Args;

pub fn run(args: &Args, keygen: &Keygen) -> Result<()> {
    // `keygen` needs no data directory, but the `reconfigure` that follows it does.
    let (program, reminder) = match args.directory() {
        Ok(directory) => (format!("{} -d {}", this_program(), quote(directory)), ""),
        Err(_) => (this_program(), ", adding -d and the data directory of a server"),
    };
    let reconfigure =
        |config: &Path| format!("Run `{program} reconfigure {}`{reminder}.", quote(config));
    raft_keygen::run(keygen, &program, |step| match step {
        NextStep::Switch { pid, config, install, retire } => format!(
            "1. {} Wait until it has succeeded.\n\
             2. {install}\n\
             3. Restart server {pid} with this configuration. Wait until it is ready.\n\
             4. Run `{retire}`.",
            reconfigure(config),
        ),
        NextStep::Revoke { config, .. } => {
            format!("{} That revokes the old key.", reconfigure(config))
        }
    })
}
