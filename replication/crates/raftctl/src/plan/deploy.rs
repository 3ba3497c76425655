//! The plan of `deploy.yml` and `rejoin.yml`.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail, ensure};
use raft_replica::Pid;
use raft_replica::admin::ServerList;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::inventory::{Inventory, Machine, ProgramHash, State};
use crate::config::render_keys;

#[derive(Deserialize)]
pub struct Request {
    release: ProgramHash,
    bootstrap: bool,
    downgrade: bool,
    /// Whether an upgrade begins with a rehearsal and snapshots.
    prepare: bool,
    /// The machines that `rejoin.yml` is to empty, or `None` for `deploy.yml`.
    rejoining: Option<Vec<String>>,
}

impl Request {
    pub fn is_rejoin(&self) -> bool {
        self.rejoining.is_some()
    }
}

/// The top of `deploy.yml` explains the fields.
#[derive(Serialize)]
pub struct Plan {
    guide: Option<String>,
    serving: Vec<String>,
    new: Vec<String>,
    other_release: Vec<String>,
    replaced: Vec<String>,
    listed_keys: BTreeMap<String, Value>,
    bootstraps: bool,
    upgrades: bool,
    changes_members: bool,
}

pub fn plan(mut inventory: Inventory, request: &Request) -> Result<Plan> {
    // This includes the machines that are to rejoin, so that one lying machine cannot have them
    // emptied while they serve.
    inventory.agreed_list()?;
    // The remaining checks then see these machines as they will be, so no check can fail only after
    // a server was emptied.
    if let Some(hosts) = &request.rejoining {
        assume_empty(&mut inventory, hosts)?;
    }
    let inventory = &inventory;
    let rejoining = request.rejoining.as_deref().unwrap_or_default();
    let list = inventory.agreed_list()?;
    let bootstraps = request.bootstrap && list.is_none();
    if !rejoining.is_empty() {
        require_minority(inventory, list, rejoining)?;
    }
    if !bootstraps {
        require_listed_urls(inventory)?;
    }
    if let Some(list) = list {
        require_listed_members(inventory, list)?;
    }
    require_startable_servers(inventory, request)?;
    let has_data = inventory.present().any(|(_, state)| state.has_data());
    if bootstraps {
        require_all_machines(inventory, "a new cluster")?;
    } else if !has_data {
        return Err(missing_data(inventory));
    }

    let is_selected = |state: &State| state.release.as_ref() == Some(&request.release);
    let other_release = inventory.hosts(|_, state| state.release.is_some() && !is_selected(state));
    let has_begun = inventory.present().any(|(_, state)| is_selected(state));
    let upgrades = request.prepare && has_data && !other_release.is_empty() && !has_begun;
    if upgrades {
        ensure!(
            rejoining.is_empty(),
            "the other servers do not run the release in group_vars/all.yml; select theirs for \
             rejoin.yml, and upgrade afterwards"
        );
        require_upgradable(inventory)?;
    }

    let serving = inventory.hosts(|_, state| state.list().is_some());
    let replaced = inventory.hosts(|machine, state| {
        let listed = list.and_then(|list| list.servers.get(&machine.pid));
        let has_lost_key = listed.is_some_and(|listed| !listed.keys.contains(&state.key));
        has_lost_key || rejoining.contains(&machine.host)
    });
    let list_differs = list.is_some_and(|list| !has_same_members(inventory, list));
    Ok(Plan {
        guide: serving.first().cloned(),
        serving,
        new: inventory.hosts(|_, state| state.release.is_none() || bootstraps),
        other_release,
        changes_members: list_differs || !replaced.is_empty(),
        replaced,
        listed_keys: listed_keys(inventory, list)?,
        bootstraps,
        upgrades,
    })
}

fn assume_empty(inventory: &mut Inventory, hosts: &[String]) -> Result<()> {
    let names: Vec<&str> = inventory.servers.iter().map(|machine| machine.host.as_str()).collect();
    let advice = format!("pass -e server=HOST with one of {}", names.join(", "));
    ensure!(!hosts.is_empty(), "rejoin.yml needs a server; {advice}");
    for host in hosts {
        let Some(machine) = inventory.servers.iter_mut().find(|machine| machine.host == *host)
        else {
            bail!("inventory.yml has no machine {host} under `servers`; {advice}");
        };
        ensure!(
            machine.state.is_some(),
            "{host} takes no part in this run, so it cannot rejoin; repair it, or leave out --limit"
        );
        machine.state = Some(State::default());
    }
    Ok(())
}

fn require_minority(
    inventory: &Inventory,
    list: Option<&ServerList>,
    rejoining: &[String],
) -> Result<()> {
    let Some(list) = list else {
        bail!(
            "no other server in this run has a leader, from which an empty one could get the \
             state; name only a minority, and leave out --limit. A lost majority needs restore.yml"
        );
    };
    let listed_voters = list.servers.iter().filter(|(_, server)| server.voter);
    let listed_voters: Vec<Pid> = listed_voters.map(|(pid, _)| *pid).collect();
    // A machine may have forged the list, so the inventory must agree.
    for voters in [listed_voters, inventory.voters()] {
        ensure!(
            !has_most_voters(inventory, rejoining, &voters),
            "only a minority of the voters can rejoin at once; a majority needs restore.yml"
        );
    }
    Ok(())
}

fn has_most_voters(inventory: &Inventory, hosts: &[String], voters: &[Pid]) -> bool {
    let machines = inventory.servers.iter().filter(|machine| hosts.contains(&machine.host));
    let count = machines.filter(|machine| voters.contains(&machine.pid)).count();
    2 * count > voters.len()
}

/// A mistyped address would otherwise replace a healthy member, or retire the wrong machine.
fn require_listed_urls(inventory: &Inventory) -> Result<()> {
    for machine in inventory.all() {
        if let Some(url) = inventory.other_url(machine) {
            let Machine { host, pid, .. } = machine;
            bail!(
                "inventory.yml has server {pid} on {host}, but the cluster knows it at {url}; \
                 correct inventory.yml. A new machine needs a new pid. If the address has \
                 changed, see \"New addresses\" in the book"
            );
        }
    }
    Ok(())
}

fn require_listed_members(inventory: &Inventory, list: &ServerList) -> Result<()> {
    for (pid, server) in &list.servers {
        ensure!(
            inventory.all().any(|machine| machine.pid == *pid),
            "the cluster has a member that inventory.yml lacks: server {pid} at {}; list it under \
             `servers` or `retired`",
            server.url
        );
    }

    let strangers = inventory.hosts(|machine, state| {
        let listed = list.servers.get(&machine.pid);
        let has_listed_key = listed.is_some_and(|listed| listed.keys.contains(&state.key));
        state.has_data() && !has_listed_key
    });
    ensure!(
        !has_most_voters(inventory, &strangers, &inventory.voters()),
        "the cluster on {} does not know {}, which are most of the voters; find out which side has \
         the right data, and list only that side in inventory.yml at first",
        inventory.hosts(|_, state| state.list().is_some()).join(", "),
        strangers.join(", ")
    );
    ensure!(
        strangers.is_empty(),
        "the server on {0} was removed, has lost its key, or has missed a restore; run rejoin.yml \
         -e server={0}",
        strangers.join(",")
    );

    let removes_member = inventory.retired.iter().any(|machine| is_listed(machine, list));
    for machine in &inventory.servers {
        let cannot_join = machine.state.is_none() && !is_listed(machine, list);
        ensure!(
            !(removes_member && cannot_join),
            "the new machine {} takes no part in this run, so it cannot replace a retired one; \
             check its address, and leave out --limit",
            machine.host
        );
    }
    Ok(())
}

fn require_startable_servers(inventory: &Inventory, request: &Request) -> Result<()> {
    for (Machine { host, .. }, state) in inventory.present() {
        ensure!(
            !state.is_held,
            "a restore has stopped the server on {host}; see \"An unfinished restore\" in the \
             book, or let that server rejoin"
        );
        ensure!(
            request.downgrade || !state.runs_later_release_than(&request.release),
            "{host} runs a later release, and an earlier one could change results that clients \
             have received; roll back a minority with rejoin.yml, and otherwise with restore.yml"
        );
    }
    Ok(())
}

fn require_all_machines(inventory: &Inventory, purpose: &str) -> Result<()> {
    let absent = inventory.absent();
    ensure!(
        absent.is_empty(),
        "{purpose} needs all machines, but this run lacks {}; leave out --limit, and repair or \
         retire dead machines",
        absent.join(", ")
    );
    Ok(())
}

/// Advises a bootstrap or a restore only if every machine has said that it has no data.
fn missing_data(inventory: &Inventory) -> anyhow::Error {
    let absent = inventory.absent();
    if absent.is_empty() {
        return anyhow!(
            "no machine has data; a new cluster needs -e bootstrap=true. If you have lost the \
             data, use restore.yml"
        );
    }
    anyhow!(
        "no machine in this run has data, and the run lacks {}; only a running member can add a \
         server, so leave out --limit, or repair those machines",
        absent.join(", ")
    )
}

fn require_upgradable(inventory: &Inventory) -> Result<()> {
    require_all_machines(inventory, "an upgrade")?;
    let mut releases = inventory.present().filter_map(|(_, state)| state.release.as_ref());
    let first = releases.next();
    ensure!(
        releases.all(|release| Some(release) == first),
        "the servers run different releases; complete or roll back the previous upgrade first"
    );
    Ok(())
}

fn is_listed(machine: &Machine, list: &ServerList) -> bool {
    list.servers.contains_key(&machine.pid)
}

fn has_same_members(inventory: &Inventory, list: &ServerList) -> bool {
    let has_listed_role = |machine: &Machine| {
        let listed = list.servers.get(&machine.pid);
        listed.is_some_and(|listed| listed.voter == machine.is_voter)
    };
    inventory.servers.len() == list.servers.len() && inventory.servers.iter().all(has_listed_role)
}

/// Returns the value of the field `public_key` for each machine whose server is listed.
fn listed_keys(
    inventory: &Inventory,
    list: Option<&ServerList>,
) -> Result<BTreeMap<String, Value>> {
    let mut keys = BTreeMap::new();
    for machine in &inventory.servers {
        if let Some(listed) = list.and_then(|list| list.servers.get(&machine.pid)) {
            keys.insert(machine.host.clone(), render_keys(&listed.keys, &[]).parse()?);
        }
    }
    Ok(keys)
}
