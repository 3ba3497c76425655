//! `reconfigure`: changes the members to those in a file.

use std::path::Path;

use anyhow::Result;
use raft_config_edit::ConfigFile;
use raft_replica::admin::Client;
use serde_json::json;

use crate::args::Args;
use crate::change;
use crate::output::{Outcome, ask, note, warn};

/// Whether the operator agreed that voters lose their vote.
#[derive(Clone, Copy, PartialEq)]
pub enum Consent {
    Given,
    Ask,
}

pub fn dry_run(client: &Client, path: &Path) -> Result<Outcome> {
    let file = read(path)?;
    let plan = change::plan(client, file.text())?;
    let text = format!("{}\nThis was a dry run: nothing has changed.", change::describe(&plan));
    let json = json!({
        "steps": change::steps_to_json(&plan),
        "waiting": plan.waiting.as_ref().map(ToString::to_string),
        "dropped_voters": plan.dropped_voters,
    });
    let outcome = Outcome::new(text, json);
    Ok(if plan.waiting.is_some() { outcome.failed() } else { outcome })
}

pub fn run(args: &Args, path: &Path, consent: Consent) -> Result<Outcome> {
    let client = args.client()?;
    let file = read(path)?;
    // The list is read before the plan, so that any change that makes the plan wrong also fails the
    // compare-and-swap.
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

/// Reads a configuration. The server checks it too, but its errors cannot name the file.
fn read(path: &Path) -> Result<ConfigFile<'_>> {
    let file = ConfigFile::read(path)?;
    for warning in file.config().warnings() {
        warn(warning);
    }
    Ok(file)
}
