//! Finds variables that the operator has set by mistake, and that Ansible would ignore.
//!
//! A machine also has the operator's own variables, and those that an earlier playbook of the same
//! command has left. An unknown name is therefore no mistake, unless it resembles one of ours.

use anyhow::{Result, bail, ensure};

use super::Request;

/// The options of all playbooks, and the settings of the inventory and of `group_vars/all.yml`.
const KNOWN: &[&str] = &[
    "accept",
    "backup",
    "base",
    "before",
    "bootstrap",
    "client_port",
    "confirmed",
    "downgrade",
    "info",
    "majority_lost",
    "options",
    "patience",
    "raft_service",
    "release",
    "replay",
    "replay_options",
    "restart",
    "restore_options",
    "server",
    "team",
    "undo_upgrade",
    "voter",
];

/// Fails if a variable is a typo, or shows that the operator has meant another playbook.
pub fn check(name: &str, request: &Request) -> Result<()> {
    if let Some(meant) = correction(name) {
        bail!(
            "the variable `{name}` looks like a typo of `{meant}`; correct it, or rename it if it \
             is your own"
        );
    }
    let playbook = match request {
        // A backup changes nothing, and often shares a command and its options with a deployment.
        Request::Backup => return Ok(()),
        Request::Deploy(request) if request.is_rejoin() => "rejoin.yml",
        Request::Deploy(_) => "deploy.yml",
        Request::Restore(_) | Request::ChooseLog(_) => "restore.yml",
    };
    let owner = match name {
        "server" => "rejoin.yml",
        "backup" | "before" | "majority_lost" | "replay" | "restore_options" | "undo_upgrade" => {
            "restore.yml"
        }
        _ => return Ok(()),
    };
    ensure!(owner == playbook, "`{name}` is an option of {owner}, and {playbook} would ignore it");
    Ok(())
}

/// Returns the known name from which an unknown one differs only by its case, by one character, or
/// by a swap of two.
fn correction(name: &str) -> Option<&'static str> {
    if KNOWN.contains(&name) {
        return None;
    }
    let name = name.to_lowercase();
    KNOWN.iter().copied().find(|known| strsim::osa_distance(&name, known) <= 1)
}
