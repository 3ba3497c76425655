//! `node keygen`: generates keys for one server or for a whole configuration.

use std::error::Error;
use std::process::ExitCode;

use raft_keygen::{Keygen, NextStep, OutputError};

use crate::{INCOMPLETE, complain};

pub(crate) fn run(keygen: &Keygen) -> Result<ExitCode, Box<dyn Error>> {
    match raft_keygen::run(keygen, advice) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) if error.is::<OutputError>() => {
            complain(&error.to_string());
            Ok(ExitCode::from(INCOMPLETE))
        }
        Err(error) => Err(error),
    }
}

fn advice(step: NextStep) -> String {
    match step {
        NextStep::Switch { pid, new, old } => format!(
            "have all servers read the new configuration; then move {} over {} and have server {pid} read it; \
             then `node keygen --pid {pid} --retire`: see docs/changing.md",
            new.display(),
            old.display(),
        ),
        NextStep::Revoke => {
            "have all servers read the new configuration, which refuses the old key".to_owned()
        }
    }
}
