//! `reconfigure`: changes the members to those in a file.

use std::path::Path;

use anyhow::{Context, Result};
use raft_keygen::ConfigFile;
use raft_replica::admin::{Client, ServerList};
use serde_json::json;

use crate::args::Args;
use crate::change;
use crate::output::{Outcome, ask, note, warn};

/// Says whether the operator has already agreed, with `--yes`, to a change that removes or demotes
/// voters.
#[derive(Clone, Copy, PartialEq)]
pub enum Consent {
    Given,
    Ask,
}

pub fn dry_run(client: &Client, path: &Path) -> Result<Outcome> {
    let file = read(path)?;
    let plan = change::plan(client, file.text())?;
    Ok(change::describe_dry_run(&plan))
}

pub fn run(args: &Args, path: &Path, consent: Consent) -> Result<Outcome> {
    let client = args.client()?;
    let file = read(path)?;
    // Read the list before making the plan. The change is applied only if the cluster's list still
    // equals `base`, so if someone else changes the list after this point, we fail instead of
    // following an outdated plan.
    let base = change::server_list(&client)?;
    let plan = change::plan(&client, file.text())?;
    note(change::describe(&plan));
    if !plan.dropped_voters.is_empty() && consent == Consent::Ask {
        ask(
            "this removes or demotes a voter, so it needs --yes; nothing was changed. If the file is outdated, \
             `raftctl config` prints the cluster's list",
        )?;
    }
    change::complete(args, &base, file.text(), &plan)?;
    let text = format!("The members are as listed in {}.", path.display());
    Ok(Outcome::new(text, json!({"steps": change::steps_to_json(&plan)})))
}

/// Reads and validates a configuration file, and prints its warnings. The server validates the
/// configuration too, but it gets only the text, so its errors could not name the file.
fn read(path: &Path) -> Result<ConfigFile<'_>> {
    let file = ConfigFile::read(path)?;
    ServerList::try_from(file.config()).with_context(|| path.display().to_string())?;
    for warning in file.config().warnings() {
        warn(warning);
    }
    Ok(file)
}
