//! The decisions of `restore.yml`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use raft_replica::{Pid, Role};
use serde::{Deserialize, Serialize};

use super::inventory::{Inventory, Machine, ProgramHash, State, nonsense_from};
use crate::backup::format_time;
use crate::choose::choose;
use crate::description::Description;
use crate::output::escape;

const WITHOUT_MAJORITY: &str = "check the addresses in inventory.yml. If the other logs are lost \
                                for good, pass -e majority_lost=true or -e backup=FILE";

#[derive(Deserialize)]
pub struct Request {
    /// Whether the new cluster starts from a given file, and not from the old cluster's log.
    has_backup: bool,
    majority_lost: bool,
}

/// The top of `restore.yml` explains the fields.
#[derive(Serialize)]
pub struct Plan {
    serving: Vec<String>,
    leader: Option<String>,
    voter: String,
    started: Vec<String>,
    held: Vec<String>,
    outsiders: BTreeSet<Address>,
    changes: Vec<String>,
    program: Option<ProgramHash>,
    prevailing_program: Option<ProgramHash>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Address {
    host: String,
    port: u16,
}

/// The most up-to-date log. All fields are `None` if no machine has a log.
#[derive(Default, Serialize)]
pub struct Choice {
    /// The machine that has it.
    best: Option<String>,
    /// The time of its last entry.
    time: Option<String>,
    program: Option<ProgramHash>,
    prevailing_program: Option<ProgramHash>,
}

impl Request {
    fn needs_majority(&self) -> bool {
        !self.has_backup && !self.majority_lost
    }
}

impl Address {
    fn parse(url: &str) -> Option<Self> {
        let (host, port) = url.strip_prefix("tcp://")?.rsplit_once(':')?;
        let host = escape(host.trim_matches(['[', ']']));
        Some(Self { host, port: port.parse().ok()? })
    }
}

pub fn plan(inventory: &Inventory, request: &Request) -> Result<Plan> {
    ensure!(
        2 * inventory.present().count() > inventory.servers.len(),
        "a restore needs most machines of inventory.yml, but this run lacks {}",
        inventory.absent().join(", ")
    );
    // A mistyped address could lead to a server of another cluster, whose data must stay.
    inventory.agreed_list()?;
    if request.needs_majority() {
        require_data_of_majority(inventory)?;
    }
    let leader = leader(inventory);
    let mut candidates = leader.into_iter().chain(inventory.present());
    let voter = candidates.find(|(machine, _)| machine.is_voter);
    let (voter, _) =
        voter.context("a restore needs a machine that inventory.yml lists as a voter")?;
    Ok(Plan {
        serving: inventory.hosts(|_, state| state.list().is_some()),
        leader: leader.map(|(machine, _)| machine.host.clone()),
        voter: voter.host.clone(),
        started: inventory.hosts(|_, state| state.is_started),
        held: inventory.hosts(|_, state| state.is_held),
        outsiders: outsiders(inventory),
        changes: changes(inventory),
        program: leader.and_then(|(_, state)| state.release.clone()),
        prevailing_program: prevailing_release(inventory),
    })
}

pub fn choose_log(inventory: &Inventory, request: &Request) -> Result<Choice> {
    // The restore was tried on the leader's log, which therefore comes last, and wins a tie.
    let leader = leader(inventory).map(|(machine, _)| machine.pid);
    let mut machines: Vec<&Machine> = inventory.present().map(|(machine, _)| machine).collect();
    machines.retain(|machine| !machine.log.is_empty());
    machines.sort_by_key(|machine| Some(machine.pid) == leader);
    let logs = machines.iter().copied().map(parse_log).collect::<Result<Vec<_>>>()?;

    let Some(choice) = choose(&logs) else {
        ensure!(request.has_backup, "none of the machines has a log; pass -e backup=FILE");
        return Ok(Choice::default());
    };
    if request.needs_majority() {
        ensure!(choice.has_majority(), "{}; {WITHOUT_MAJORITY}", choice.shortfall());
    }
    Ok(Choice {
        best: Some(machines[choice.position].host.clone()),
        time: Some(format_time(choice.log.time)),
        program: hash(choice.log.program.as_deref())?,
        prevailing_program: hash(choice.prevailing_program)?,
    })
}

fn parse_log(machine: &Machine) -> Result<Description> {
    let nonsense = || nonsense_from(&machine.host);
    let log: Description = serde_json::from_str(&machine.log).with_context(nonsense)?;
    hash(log.program.as_deref()).with_context(nonsense)?;
    Ok(log)
}

fn hash(program: Option<&str>) -> Result<Option<ProgramHash>> {
    program.map(|text| ProgramHash::try_from(text.to_owned())).transpose()
}

/// Returns the machine of the leader, or else any machine whose server has a leader.
fn leader(inventory: &Inventory) -> Option<(&Machine, &State)> {
    let serving = || inventory.present().filter(|(_, state)| state.list().is_some());
    let leader = serving().find(|(_, state)| state.role() == Some(Role::Leader));
    leader.or_else(|| serving().next())
}

/// Predicts from the running servers that `choose_log` will find too few logs. A server that has
/// missed a restore knows other voters, so any one that sees a majority is enough.
fn require_data_of_majority(inventory: &Inventory) -> Result<()> {
    let has_data = |pid: &&Pid| {
        inventory.present().any(|(machine, state)| machine.pid == **pid && state.has_data())
    };
    let mut shortfall = None;
    for survey in inventory.present().filter_map(|(_, state)| state.server.as_ref()) {
        let voters = survey.voters.len();
        let with_data = survey.voters.iter().filter(has_data).count();
        if 2 * with_data > voters {
            return Ok(());
        }
        if voters > 0 {
            shortfall = Some((with_data, voters));
        }
    }
    if let Some((with_data, voters)) = shortfall {
        bail!(
            "this run has the data of only {with_data} of {voters} voters, so answered commands \
             may be missing; {WITHOUT_MAJORITY}"
        );
    }
    Ok(())
}

/// Returns the release that most of the servers with data have.
fn prevailing_release(inventory: &Inventory) -> Option<ProgramHash> {
    let with_data = inventory.present().filter(|(_, state)| state.has_data());
    let releases: Vec<&ProgramHash> =
        with_data.filter_map(|(_, state)| state.release.as_ref()).collect();
    let popularity = |release: &&ProgramHash| releases.iter().filter(|it| *it == release).count();
    releases.iter().copied().max_by_key(popularity).cloned()
}

/// Returns the addresses of the servers that this run cannot stop. If those still ran, they could
/// go on answering clients beside the new cluster. This includes members that the inventory lacks.
fn outsiders(inventory: &Inventory) -> BTreeSet<Address> {
    let mut urls: Vec<&String> = inventory.all().map(|machine| &machine.url).collect();
    for (pid, server) in inventory.known_lists().into_iter().flat_map(|list| &list.servers) {
        // The run reaches such a server even if its machine has a new address.
        let has_its_data =
            |(machine, state): (&Machine, &State)| machine.pid == *pid && state.has_data();
        if !inventory.present().any(has_its_data) {
            urls.push(&server.url);
        }
    }
    urls.retain(|url| inventory.present().all(|(machine, _)| machine.url != **url));
    urls.into_iter().filter_map(|url| Address::parse(url)).collect()
}

/// Describes how the servers of the new cluster differ from those of the old one.
fn changes(inventory: &Inventory) -> Vec<String> {
    let mut old_urls = BTreeMap::new();
    for list in inventory.known_lists() {
        old_urls.extend(list.servers.iter().map(|(pid, server)| (*pid, &server.url)));
    }
    let mut changes = Vec::new();
    for (machine, _) in inventory.present() {
        let Machine { pid, url, .. } = machine;
        let was_listed = old_urls.remove(pid).is_some();
        if let Some(old) = inventory.other_url(machine) {
            changes.push(format!("Server {pid} MOVES from {old} to {url}."));
        } else if !was_listed {
            changes.push(format!("Server {pid} at {url} is new."));
        }
    }
    for (pid, url) in old_urls {
        changes.push(format!("Server {pid} at {url} is LEFT OUT."));
    }
    changes.iter().map(|change| escape(change)).collect()
}
