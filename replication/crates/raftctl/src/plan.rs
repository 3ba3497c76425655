//! `plan`: makes the decisions of the playbooks.
//!
//! A playbook passes its request, its inventory, and what each machine has answered. This command
//! either refuses, before the playbook has changed anything, or says what to do on which machine.
//!
//! # Invariant
//!
//! **A plan is safe to use in commands and paths, although any machine may lie.** The command runs
//! on the operator's machine, names machines only as the inventory does, and names programs only by
//! a [`ProgramHash`](inventory::ProgramHash). The other values from machines are keys, which go into
//! a JSON file, addresses that are only tested for an open port, and escaped text for the operator.

mod deploy;
mod inventory;
mod restore;
#[cfg(test)]
mod tests;
mod variables;

use std::io;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use self::inventory::{Inventory, Line};
use crate::output::Outcome;

/// What `templates/plan.json.j2` writes.
#[derive(Deserialize)]
struct Input {
    request: Request,
    /// The names of all variables of the servers, including the options of the command.
    #[serde(default)]
    variables: Vec<String>,
    servers: Vec<Line>,
    retired: Vec<Line>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Needs only the checks of the inventory.
    Backup,
    Deploy(deploy::Request),
    Restore(restore::Request),
    /// The second decision of a restore, once the servers have stopped.
    ChooseLog(restore::Request),
}

pub fn run() -> Result<Outcome> {
    let input = serde_json::from_reader(io::stdin().lock());
    let input = input.context("expected the input of playbooks that this raftctl has written")?;
    let plan = decide(input)?;
    Ok(Outcome::new(plan.to_string(), plan))
}

fn decide(input: Input) -> Result<Value> {
    for name in &input.variables {
        variables::check(name, &input.request)?;
    }
    let inventory = Inventory::new(input.servers, input.retired)?;
    Ok(match input.request {
        Request::Backup => json!({}),
        Request::Deploy(request) => json!(deploy::plan(inventory, &request)?),
        Request::Restore(request) => json!(restore::plan(&inventory, &request)?),
        Request::ChooseLog(request) => json!(restore::choose_log(&inventory, &request)?),
    })
}
